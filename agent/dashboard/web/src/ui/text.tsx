import { type Timestamp, timestampDate } from "@bufbuild/protobuf/wkt";
import { Link } from "wouter-preact";
import { formatRelative, shortId } from "@/model/format";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster } from "@/state/cluster";
import { now } from "@/state/page";

/** A relative time, with the exact time as its tooltip. */
export function Time({ value }: { value?: Timestamp }) {
  if (!value) return null;
  const date = timestampDate(value);
  return (
    <time dateTime={date.toISOString()} title={date.toLocaleString()}>
      {formatRelative(date.getTime() - now.value)}
    </time>
  );
}

/** A message from the API, in which backticks enclose commands. */
export function Message({ text }: { text: string }) {
  return (
    <>{text.split("`").map((part, index) => (index % 2 ? <code key={part}>{part}</code> : part))}</>
  );
}

export function ServiceLinks({ names }: { names: string[] }) {
  if (names.length === 0) return null;
  return (
    <span class="links">
      {names.map((name) => (
        <Link key={name} href={paths.service(name)}>
          {name}
        </Link>
      ))}
    </span>
  );
}

export function NodeLink({ id }: { id: string }) {
  const name = nameOf(cluster.nodes.get(id));
  return name ? <Link href={paths.node(name)}>{name}</Link> : shortId(id);
}
