import { type Timestamp, timestampDate } from "@bufbuild/protobuf/wkt";
import { Link } from "wouter-preact";
import { sessionKey } from "@/api/session";
import { parseAdvice } from "@/model/advice";
import { formatRelative, formatTime, shortId } from "@/model/format";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster } from "@/state/cluster";
import { now } from "@/state/page";
import { isAdmin } from "@/state/user";

/** A relative time, unless it is `exact`. The tooltip has the full date. */
export function Time({ value, exact }: { value?: Timestamp; exact?: boolean }) {
  if (!value) return null;
  const date = timestampDate(value);
  return (
    <time dateTime={date.toISOString()} title={date.toLocaleString()}>
      {exact ? formatTime(date.getTime()) : formatRelative(date.getTime() - now.value)}
    </time>
  );
}

const ADMIN_PAGES = ["/registries", "/team", "/team/sso", "/tokens"];

/** A message from the API, with links in place of the commands that a view replaces. */
export function Message({ text: message }: { text: string }) {
  return parseAdvice(message, Boolean(sessionKey.value)).map(({ text, code, href }) => {
    if (!href) return text ?? <code key={code}>{code}</code>;
    if (ADMIN_PAGES.includes(href) && !isAdmin()) return `${text} (admins only)`;
    return (
      <Link key={code} class="advice" href={href} title={code}>
        {text}
      </Link>
    );
  });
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
