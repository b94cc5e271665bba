import { DownloadIcon, FolderOpenIcon, RefreshCwIcon } from "lucide-preact";
import { Fragment } from "preact";
import { useState } from "preact/hooks";
import { Link } from "wouter-preact";
import { api, onNode } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { sessionKey } from "@/api/session";
import { type VolumeEntry, VolumeEntryKind } from "@/generated";
import { decodePath, displayName, encodeName } from "@/model/filePaths";
import { formatBytes } from "@/model/format";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster } from "@/state/cluster";
import { Button, IconButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { useUrlState } from "@/ui/fields";
import { Page } from "@/ui/Page";
import { Empty, Loaded } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Time } from "@/ui/text";

/** Submits a form, because only a navigation streams to disk. An error opens in a new tab. */
function submitDownload(fields: Record<string, string>) {
  const form = document.createElement("form");
  Object.assign(form, { method: "post", action: "/api/download", target: "_blank" });
  for (const [name, value] of Object.entries({ ...fields, key: sessionKey.peek() })) {
    form.append(Object.assign(document.createElement("input"), { type: "hidden", name, value }));
  }
  document.body.append(form);
  form.submit();
  form.remove();
}

const href = (query: Record<string, string>) =>
  `${location.pathname}?${new URLSearchParams(query)}`;
const isDirectory = ({ kind }: VolumeEntry) => kind === VolumeEntryKind.DIRECTORY;
const isFile = ({ kind }: VolumeEntry) => kind === VolumeEntryKind.FILE;

function remarkOf({ kind, linkTarget }: VolumeEntry): string {
  const isUnreadable = kind === VolumeEntryKind.UNREADABLE;
  if (linkTarget.length === 0) return isUnreadable ? "Socket, FIFO or device" : "";
  return `Symlink to ${displayName(linkTarget)}${isUnreadable ? " (not followed)" : ""}`;
}

function columnsOf(directory: string, download: (path: string) => void): Column<VolumeEntry>[] {
  const pathOf = ({ name }: VolumeEntry) => `${directory}/${encodeName(name)}`;
  return [
    {
      title: "Name",
      kind: "text",
      cell: (entry) => (
        <>
          {isDirectory(entry) ? (
            <Link href={href({ path: pathOf(entry) })}>{displayName(entry.name)}/</Link>
          ) : (
            displayName(entry.name)
          )}
          <small>{remarkOf(entry)}</small>
        </>
      ),
    },
    {
      title: "Size",
      kind: "number",
      cell: (entry) => isFile(entry) && formatBytes(entry.size),
      sortKey: ({ size }) => Number(size),
    },
    { title: "Modified", cell: ({ modifiedAt }) => <Time value={modifiedAt} /> },
    { title: "Owner", cell: ({ uid, gid }) => `${uid}:${gid}` },
    { title: "Mode", cell: ({ mode }) => mode.toString(8).padStart(4, "0") },
    {
      title: "Actions",
      kind: "actions",
      cell: (entry) =>
        isFile(entry) && (
          <IconButton
            icon={DownloadIcon}
            label={`Download ${displayName(entry.name)}`}
            onClick={() => download(pathOf(entry))}
          />
        ),
    },
  ];
}

export function FilesPage({ name, node }: { name: string; node: string }) {
  const [path] = useUrlState("path");
  const [after] = useUrlState("after");
  const record = cluster.volumes.list.find(
    (volume) => volume.name === name && volume.nodeId === node,
  );
  const copyId = record?.copyId ?? "";
  const request = { name, copyId, path: decodePath(path), after: decodePath(after) };
  // No stream reports changes of files.
  const [refreshes, setRefreshes] = useState(0);
  const query = useQuery(
    (options) => api.volumes.listVolumeDirectory(request, { ...options, ...onNode(node) }),
    [name, node, copyId, path, after],
    { version: refreshes },
  );
  const download = (file: string) =>
    submitDownload({ node, volume: name, copy: copyId, path: file });
  const segments = path.split("/");
  return (
    <Page
      title="Files"
      parent={
        record
          ? { label: name, href: paths.volume(record.id) }
          : { label: "Volumes", href: "/volumes" }
      }
      description={`The copy on ${nameOf(cluster.nodes.get(node))}. Files that change during a download may be inconsistent.`}
      actions={
        <>
          <Button icon={RefreshCwIcon} onClick={() => setRefreshes(refreshes + 1)}>
            Refresh
          </Button>
          {query.data && (
            <Button icon={DownloadIcon} onClick={() => download("")}>
              Download volume
            </Button>
          )}
        </>
      }
    >
      <Card>
        <nav class="toolbar" aria-label="Path">
          {segments.map((segment, index) => {
            const parent = segments.slice(0, index + 1).join("/");
            return (
              <Fragment key={parent}>
                <Link href={href({ path: parent })}>
                  {displayName(decodePath(segment)) || name}
                </Link>
                <span class="muted">/</span>
              </Fragment>
            );
          })}
        </nav>
        <Loaded query={query}>
          {({ entries, next }) => (
            <>
              <Table
                rows={entries.toSorted((left, right) => +isDirectory(right) - +isDirectory(left))}
                columns={columnsOf(path, download)}
                rowKey={(entry) => encodeName(entry.name)}
                searchText={(entry) => displayName(entry.name)}
                empty={<Empty icon={FolderOpenIcon} title="This directory is empty" />}
              />
              {next.length > 0 && (
                <p class="footnote">
                  This list and its filter cover only a part of the directory.{" "}
                  <Link href={href({ path, after: encodeName(next) })}>
                    Show the names after {displayName(next)}
                  </Link>
                </p>
              )}
            </>
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
