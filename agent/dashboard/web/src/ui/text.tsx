import { type Timestamp, timestampDate } from "@bufbuild/protobuf/wkt";
import { Link, useLocation } from "wouter-preact";
import { RemedyKind } from "@/generated";
import { adviceParts, type Remedy, replaceCommands } from "@/model/advice";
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

/** Returns a path as a remedy would spell it, which names a volume instead of using its ID. */
function byName(path: string): string {
  const volume = cluster.volumes.get(path.replace("/volumes/", ""));
  return volume ? paths.volume(volume.name) : path;
}

interface MessageProps {
  text: string;
  remedies?: readonly Remedy[];
  /** Whether other messages have the same remedies, so that each only replaces its command. */
  shared?: boolean;
}

/** A message from the API, with links to the views of its remedies. */
export function Message({ text: message, remedies = [], shared }: MessageProps) {
  const [location] = useLocation();
  // Only a message with remedies needs to be rendered again when the volumes change.
  const here = remedies.length > 0 ? byName(location) : location;
  const usable = remedies.filter(
    ({ kind }) => kind !== RemedyKind.RELEASE_RESERVATION || isAdmin(),
  );
  const parts = (shared ? replaceCommands : adviceParts)(message, usable, here);
  return parts.map(({ text, code, href }) => {
    if (!href) return text ?? <code key={code}>{code}</code>;
    if (href === "/registries" && !isAdmin()) return `${text} (admins only)`;
    return (
      <Link key={text} class="advice" href={href} title={code}>
        {text}
      </Link>
    );
  });
}

export function ServiceLinks({ names, tab }: { names: string[]; tab?: string }) {
  if (names.length === 0) return null;
  return (
    <span class="links">
      {names.map((name) => (
        <Link key={name} href={paths.service(name) + (tab ? `/${tab}` : "")}>
          {name}
        </Link>
      ))}
    </span>
  );
}

export function NodeLink({ id }: { id: string }) {
  const name = nameOf(cluster.nodes.get(id));
  if (name) return <Link href={paths.node(name)}>{name}</Link>;
  // A user who is limited to stacks may see no nodes.
  if (!id || cluster.nodes.list.length === 0) return shortId(id);

  // A volume remembers the name of its node.
  const former = cluster.volumes.list.find(({ nodeId }) => nodeId === id)?.nodeName;
  return <span title={id}>{former ? `${former} (removed)` : "A removed node"}</span>;
}
