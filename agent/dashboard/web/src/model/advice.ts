// Rewrites advice from the API, which names `ctl` commands, so that it refers to views.

import { capitalize } from "./format";
import { paths } from "./paths";

/** Text, code, or a link that replaces `code`. */
export interface AdvicePart {
  text?: string;
  code?: string;
  href?: string;
}

interface View {
  /** A noun phrase, such as "the logs of shop_web". */
  label: string;
  href: string;
}

const page = (title: string, href = `/${title.toLowerCase()}`) => {
  return (): View => ({ label: `the ${title} page`, href });
};

/** Returns a part of an object's page, or the list of objects if the command names none. */
const detail = (
  list: string,
  path: (name: string) => string,
  noun = list.slice(0, -1).toLowerCase(),
) => {
  return (part: string, tab = "") =>
    (name?: string): View =>
      name
        ? { label: `the ${part} of ${name}`, href: path(name) + tab }
        : { ...page(list)(), label: `the ${noun}'s ${part}` };
};

const service = detail("Services", paths.service);
const stack = detail("Stacks", paths.stack);
const node = detail("Nodes", paths.node);
const volume = detail("Volumes", paths.volume);

/**
 * Each entry has a pattern for the whole command, its view, and the button that does its work. In a
 * pattern, NAME is the object's name. Commands that only a terminal can run have no entry.
 */
const COMMANDS: [pattern: string, view: (name?: string) => View, button?: string][] = [
  ["status", page("Alerts")],
  ["alerts", page("Alerts", "/alerts/history")],
  ["events", page("Events")],
  ["operation ls(?: \\S+)?", page("Overview", "/")],
  ["operation cancel \\S+", page("Overview", "/"), "Cancel"],
  ["stats|node ls", page("Nodes")],
  ["notify rm NAME", page("Alerts"), "Remove"],
  ["notify unsilence", page("Alerts"), "End"],
  ["service logs NAME", service("logs", "/logs")],
  ["service ps(?: --no-trunc)? NAME", service("overview")],
  ["service runs NAME", service("runs", "/runs")],
  ["service start NAME", service("page"), "Start"],
  ["service restart NAME", service("page"), "Restart"],
  ["service update --force NAME", service("page"), "Run now or Restart"],
  ["service rollback NAME", service("page"), "Roll back"],
  ["service scale NAME=\\w+", service("page"), "Scale"],
  ["service update --limit-memory SIZE NAME", service("settings", "/settings")],
  ["stack ls", page("Stacks")],
  ["stack ps NAME", stack("overview")],
  ["stack logs NAME", stack("logs", "/logs")],
  ["stack history NAME", stack("revisions", "/revisions")],
  ["stack source (?:inspect|logs) NAME", stack("Git tab", "/git")],
  ["stack source approve NAME(?: --.*)?", stack("Git tab", "/git"), "Review"],
  ["stack source suspend NAME", stack("Git tab", "/git"), "Suspend"],
  ["stack source resume NAME", stack("Git tab", "/git"), "Resume"],
  ["stack source rm NAME", stack("Git tab", "/git"), "Disconnect"],
  ["stack source update NAME --grant .*", stack("Git tab", "/git"), "Settings"],
  [
    "stack source update NAME --(?:var|secret-file|domain|override-file).*",
    stack("Git tab", "/git"),
  ],
  ["stack sync NAME(?: --\\S+)?", stack("Git tab", "/git"), "Sync now"],
  ["stack start NAME", stack("page"), "Start"],
  ["stack rollback NAME", stack("page"), "Roll back"],
  ["stack clone NAME", stack("page"), "Clone"],
  ["stack rm NAME", stack("page"), "Remove"],
  ["node check NAME", node("checks", "/checks")],
  ["node promote NAME", node("page"), "Promote"],
  ["node demote NAME", node("page"), "Demote"],
  ["node rm(?: --force)? NAME", node("page"), "Remove"],
  ["node update --availability active NAME", node("page"), "Activate"],
  ["node update --label-add \\S+ NAME", node("page"), "Edit labels"],
  ["cluster join-token", page("Nodes"), "Add node"],
  ["network check NAME", page("Networks"), "Check paths"],
  ["image updates ls", page("Images")],
  ["image updates check NAME", stack("page"), "Check images"],
  ["image updates apply --retry NAME", service("page"), "Retry image"],
  ["system df", page("Images")],
  ["(?:system|image) prune", page("Images"), "Prune"],
  ["login(?: --cluster)? \\S+", page("Registries"), "Add login"],
  ["ingress (?:ls|inspect|ca)", page("Ingress")],
  ["ingress maintenance .*", page("Ingress"), "Maintenance"],
  [
    "ingress check NAME",
    detail("Ingress", (url) => `/ingress?check=${encodeURIComponent(url)}`, "route")("check"),
  ],
  ["ingress renew.*", page("Ingress"), "Renew"],
  ["volume ls(?: --all-nodes)?", page("Volumes")],
  ["volume (?:inspect|snapshots) NAME", volume("page")],
  ["volume backup NAME", volume("page"), "Back up"],
  ["volume move NAME(?: --to \\S+)?", volume("page"), "Move"],
  ["volume verify NAME", volume("page"), "Verify"],
  ["volume restore NAME", volume("page"), "Restore"],
  ["volume rm NAME", volume("page"), "Delete"],
  ["volume reset NAME", volume("page"), "Start empty"],
  ["backup policy (?:set(?: REPOSITORY)?|show)|backup ls", page("Backups")],
  ["stack restore NAME", page("Backups"), "Restore"],
  ["dashboard publish NAME", page("Ingress"), "Publish"],
  ["secret create", page("Secrets"), "Create secret"],
  ["secret update", page("Secrets"), "Replace"],
  ["token ls", page("Tokens")],
  ["token update .*", page("Tokens"), "Edit"],
  ["user update .*", page("Team"), "Edit"],
  ["user link NAME", page("Team"), "New link"],
  ["oidc show", page("SSO", "/team/sso")],
];

/** An optional name. A placeholder in capitals, such as NODE, is not captured. */
const NAME = "(?: [A-Z]+| ([\\w/][^\\s=]*))?";
const RULES = COMMANDS.map(([pattern, view, button]) => ({
  pattern: new RegExp(`^ctl (?:${pattern.replace(" NAME", NAME)})$`),
  view,
  button,
}));
/** Phrases that apply only to a terminal, each around the command that stays. */
const TERMINAL_PHRASES = [
  /.ctl system df. and (.ctl system prune.)(?: on that node)?/g,
  /("ctl login \S+"), with --cluster [^(]*\(Docker clients: [^)]*\)/g,
];
const QUOTED = /(`[^`]+`|"ctl [^"]+")/;

/** Adapts the word before a command to the view or button that replaces the command. */
function leadIn(text: string, isButton: boolean): string {
  const words: Record<string, string> = isButton
    ? { run: "use", Run: "Use" }
    : { run: "open", Run: "Open", with: "in" };
  return text.replace(/\b([Rr]un|with) $/, (_, word) => `${words[word] ?? word} `);
}

/** Splits a message into parts. Without `withLinks`, all commands stay as they are. */
export function parseAdvice(message: string, withLinks: boolean): AdvicePart[] {
  const parts: AdvicePart[] = TERMINAL_PHRASES.reduce(
    (text, phrase) => text.replace(phrase, "$1"),
    message,
  )
    .split(QUOTED)
    .map((text, index) => (index % 2 ? { code: text.slice(1, -1) } : { text }));
  for (const [index, part] of parts.entries()) {
    const { code } = part;
    const rule = withLinks && code && RULES.find(({ pattern }) => pattern.test(code));
    if (!rule) continue;
    const { label, href } = rule.view(code.match(rule.pattern)?.[1]);
    const before = parts[index - 1]?.text ?? "";
    const text = rule.button ? `${rule.button} on ${label}` : label;
    parts[index - 1] = { text: leadIn(before, Boolean(rule.button)) };
    parts[index] = { code, href, text: /(^|\. )$/.test(before) ? capitalize(text) : text };
  }
  return parts;
}
