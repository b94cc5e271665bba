import {
  BoxIcon,
  ContainerIcon,
  DatabaseIcon,
  FileTextIcon,
  GlobeIcon,
  LayersIcon,
  LockIcon,
  type LucideIcon,
  NetworkIcon,
  SearchIcon,
  SearchXIcon,
  ServerIcon,
  XIcon,
} from "lucide-preact";
import { useState } from "preact/hooks";
import { Link } from "wouter-preact";
import { navigate } from "wouter-preact/use-browser-location";
import { useAbortableEffect } from "@/api/hooks";
import type { ContainerSummary, PayloadSummary } from "@/generated";
import { matchesQuery, nameOf, taskName } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster } from "@/state/cluster";
import { isCurrent } from "@/state/status";
import { IconButton } from "@/ui/Button";
import { closeDialog, Dialog, openDialog } from "@/ui/Dialog";
import { Empty } from "@/ui/states";
import { useStandaloneContainers } from "@/views/containers/query";
import { type Destination, navigationSections } from "./navigation";

const MAX_RESULTS = 12;

/** Further words that find a page. */
const KEYWORDS: Record<string, string> = {
  "/alerts": "notifiers notifications silences history",
  "/events": "audit",
  "/images": "prune",
  "/ingress": "domains certificates routes maintenance",
  "/nodes": "add join servers",
  "/registries": "registry logins",
  "/team": "users invite roles sessions oidc sso",
  "/volumes": "files snapshots restore",
};

type Result = Destination & { kind: string };

function search(query: string, containers: ContainerSummary[]): Result[] {
  const pages = Object.values(navigationSections())
    .flat()
    .map((page) => ({ ...page, kind: "Page" }));
  if (!query) return pages;
  const named = (kind: string, icon: LucideIcon, path: (name: string) => string, names: string[]) =>
    names.map((label) => ({ kind, icon, label, href: path(label) }));
  const payloadName = ({ payload }: PayloadSummary) => nameOf(payload);
  const candidates: Result[] = [
    ...pages,
    ...named("Stack", LayersIcon, paths.stack, cluster.stacks.list.map(nameOf)),
    ...named("Service", BoxIcon, paths.service, cluster.services.list.map(nameOf)),
    ...cluster.services.list.flatMap((service) =>
      named("Domain", GlobeIcon, () => paths.service(nameOf(service)), [
        ...new Set(service.spec?.routes.map(({ host }) => host)),
      ]),
    ),
    ...named("Node", ServerIcon, paths.node, cluster.nodes.list.map(nameOf)),
    ...cluster.volumes.list.map(({ id, name }) => ({
      kind: "Volume",
      icon: DatabaseIcon,
      label: name,
      href: paths.volume(id),
    })),
    ...named("Network", NetworkIcon, paths.network, cluster.networks.list.map(nameOf)),
    ...named("Secret", LockIcon, () => "/secrets", cluster.secrets.list.map(payloadName)),
    ...named("Config", FileTextIcon, () => "/configs", cluster.configs.list.map(payloadName)),
    ...cluster.tasks.list.filter(isCurrent).map((task) => ({
      kind: "Task",
      icon: ContainerIcon,
      label: taskName(task),
      href: paths.task(task.id),
    })),
    ...containers.map(({ name, nodeName }) => ({
      kind: `Container on ${nodeName}`,
      icon: ContainerIcon,
      label: name,
      href: paths.container(nodeName, name),
    })),
  ];
  return candidates
    .filter(({ kind, label, href }) =>
      matchesQuery(`${kind} ${label} ${KEYWORDS[href] ?? ""}`, query),
    )
    .sort((a, b) => Number(matchesQuery(b.label, query)) - Number(matchesQuery(a.label, query)))
    .slice(0, MAX_RESULTS);
}

function SearchDialog() {
  const [query, setQuery] = useState("");
  const [selected, setSelected] = useState(0);
  // Listing containers queries every node, so it waits until the results have room for them.
  const watched = search(query.trim(), []);
  const { data } = useStandaloneContainers("*", query !== "" && watched.length < MAX_RESULTS);
  const results = data?.containers.length ? search(query.trim(), data.containers) : watched;

  const onKeyDown = (event: KeyboardEvent) => {
    const result = results[selected];
    if (event.key === "ArrowDown") setSelected(Math.min(selected + 1, results.length - 1));
    else if (event.key === "ArrowUp") setSelected(Math.max(selected - 1, 0));
    else if (event.key === "Enter" && result) {
      closeDialog();
      navigate(result.href);
    } else return;
    event.preventDefault();
  };

  return (
    <Dialog label="Search" variant="search">
      <div class="toolbar">
        <SearchIcon class="muted" />
        <input
          role="combobox"
          aria-label="Search"
          aria-controls="search-results"
          aria-expanded={results.length > 0}
          aria-activedescendant={results[selected] && `search-result-${selected}`}
          placeholder="Search stacks, services, domains, nodes…"
          value={query}
          onKeyDown={onKeyDown}
          onInput={(event) => {
            setQuery(event.currentTarget.value);
            setSelected(0);
          }}
        />
        <IconButton label="Close" icon={XIcon} onClick={closeDialog} />
      </div>
      <div id="search-results" class="search-results" role="listbox" aria-label="Results">
        {results.map(({ kind, label, href, icon: Icon }, index) => (
          <Link
            key={href + label}
            id={`search-result-${index}`}
            class="nav-link"
            role="option"
            aria-selected={index === selected}
            href={href}
            onClick={closeDialog}
          >
            <Icon />
            <span>{label}</span>
            <small class="push-right">{kind}</small>
          </Link>
        ))}
      </div>
      {results.length === 0 && <Empty icon={SearchXIcon} title="No results" />}
    </Dialog>
  );
}

const openSearch = () => openDialog(<SearchDialog />);

function onShortcut(event: KeyboardEvent) {
  const isTyping =
    event.target instanceof Element &&
    event.target.closest("input, textarea, select, dialog, [contenteditable]");
  const isShortcut = event.key === "/" || (event.key === "k" && (event.ctrlKey || event.metaKey));
  if (isTyping || !isShortcut) return;
  event.preventDefault();
  openSearch();
}

export function SearchButton() {
  useAbortableEffect((abort) => addEventListener("keydown", onShortcut, { signal: abort }), []);
  return (
    <button type="button" class="search-button" onClick={openSearch}>
      <SearchIcon />
      Search<kbd>/</kbd>
    </button>
  );
}
