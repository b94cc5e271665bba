// Turns the remedies that accompany a message from the API into links to views.

import { type Remedy as ApiRemedy, RemedyKind } from "@/generated";
import { controlOf, withoutFlags } from "./controls";
import { capitalize } from "./format";
import { gitTab, node, page, service, stack, type Target, volume } from "./views";

export type Remedy = Pick<ApiRemedy, "kind" | "name" | "command"> & { commandNote?: string };

/** Text, code, or a link, which may replace `code`. */
export interface AdvicePart {
  text?: string;
  code?: string;
  href?: string;
}

/** The view of each action, and the button there that performs it. */
const TARGETS: Record<RemedyKind, Target | undefined> = {
  [RemedyKind.UNSPECIFIED]: undefined,
  [RemedyKind.SERVICE_LOGS]: [service("logs", "/logs")],
  [RemedyKind.SERVICE_TASKS]: [service("overview")],
  [RemedyKind.SERVICE_RUNS]: [service("runs", "/runs")],
  [RemedyKind.START_SERVICE]: [service("page"), "Start"],
  [RemedyKind.RESTART_SERVICE]: [service("page"), "Restart"],
  [RemedyKind.RUN_JOB]: [service("page"), "Run now"],
  [RemedyKind.ROLL_BACK_SERVICE]: [service("page"), "Roll back"],
  [RemedyKind.RAISE_MEMORY_LIMIT]: [service("settings", "/settings")],
  [RemedyKind.RETRY_IMAGE]: [service("page"), "Retry image"],
  [RemedyKind.STACK_SERVICES]: [stack("overview")],
  [RemedyKind.STACK_LOGS]: [stack("logs", "/logs")],
  [RemedyKind.ROLL_BACK_STACK]: [stack("page"), "Roll back"],
  [RemedyKind.RESTORE_STACK]: [page("Backups"), "Restore"],
  [RemedyKind.CHECK_IMAGES]: [stack("page"), "Check images"],
  [RemedyKind.GIT_SOURCE]: [gitTab],
  [RemedyKind.REVIEW_COMMIT]: [gitTab, "Review"],
  [RemedyKind.SUSPEND_SOURCE]: [gitTab, "Suspend"],
  [RemedyKind.RESUME_SOURCE]: [gitTab, "Resume"],
  [RemedyKind.NODES]: [page("Nodes")],
  [RemedyKind.NODE_CHECKS]: [node("checks", "/checks")],
  [RemedyKind.ACTIVATE_NODE]: [node("page"), "Activate"],
  [RemedyKind.LABEL_NODE]: [node("page"), "Edit labels"],
  [RemedyKind.DEMOTE_NODE]: [node("page"), "Demote"],
  [RemedyKind.REMOVE_NODE]: [node("page"), "Remove"],
  [RemedyKind.CHECK_PATHS]: [page("Networks"), "Check paths"],
  [RemedyKind.PRUNE_IMAGES]: [page("Images"), "Prune"],
  [RemedyKind.INGRESS]: [page("Ingress")],
  [RemedyKind.RENEW_CERTIFICATE]: [page("Ingress"), "Renew"],
  [RemedyKind.END_MAINTENANCE]: [page("Ingress"), "Maintenance"],
  [RemedyKind.REPLACE_SECRET]: [page("Secrets"), "Replace"],
  [RemedyKind.VOLUMES]: [page("Volumes")],
  [RemedyKind.VOLUME]: [volume("page")],
  [RemedyKind.BACK_UP_VOLUME]: [volume("page"), "Back up"],
  [RemedyKind.MOVE_VOLUME]: [volume("page"), "Move"],
  [RemedyKind.VERIFY_VOLUME]: [volume("page"), "Verify"],
  [RemedyKind.REMOVE_VOLUME]: [volume("page"), "Delete"],
  [RemedyKind.ADD_REGISTRY_LOGIN]: [page("Registries"), "Add login"],
  [RemedyKind.SET_BACKUP_POLICY]: [page("Backups")],
  [RemedyKind.BACKUPS]: [page("Backups")],
  [RemedyKind.CREATE_SECRET]: [page("Secrets"), "Create secret"],
  [RemedyKind.SYNC_SOURCE]: [gitTab, "Sync now"],
  [RemedyKind.APPROVE_CANARY]: [stack("page"), "Approve"],
  [RemedyKind.NOTIFIERS]: [page("Alerts")],
};

/** The markup for code in a message. */
const QUOTED = /(`[^`]+`|"ctl [^"]+")/;

interface Destination {
  text: string;
  /** Unset if the user is already there, or if no remedy names the place. */
  href?: string;
  isButton: boolean;
}

function describe([view, button]: Target, name: string, location: string): Destination {
  const { label, href } = view(name);
  const isHere = href === location;
  const place = isHere ? "this page" : label;
  return {
    text: button ? `${button} on ${place}` : place,
    href: isHere ? undefined : href,
    isButton: Boolean(button),
  };
}

/** Returns where to perform a remedy, unless only a newer release knows its kind. */
function destination({ kind, name }: Remedy, location: string): Destination | undefined {
  const target = TARGETS[kind];
  return target && describe(target, name, location);
}

/** Names the control of a command that has no remedy. It gets no link: a container may be its author. */
function namedControl(command: string, location: string): Destination | undefined {
  const control = controlOf(command);
  return control && { ...describe(control.target, control.name, location), href: undefined };
}

/** Adapts the word before a command to the view or button that replaces the command. */
function leadIn(text: string, { href, isButton }: Destination): string {
  const forView = href
    ? { run: "open", Run: "Open", with: "in" }
    : { run: "see", Run: "See", with: "on", in: "on" };
  const words: Record<string, string | undefined> = isButton ? { run: "use", Run: "Use" } : forView;
  return text.replace(/\b(\w+) $/, (_, word) => `${words[word] ?? word} `);
}

/** Removes the passages that only explain a command which a view replaces. */
function withoutNotes(message: string, remedies: readonly Remedy[]): string {
  return remedies
    .filter(({ kind }) => TARGETS[kind])
    .reduce((text, { commandNote = "" }) => text.replaceAll(commandNote, ""), message);
}

/**
 * Splits a message into parts, in which each remedy replaces its command. Other commands and
 * flags become the names of their controls, if they have any. Nothing links to `location`, the current path.
 */
export function replaceCommands(
  message: string,
  remedies: readonly Remedy[],
  location: string,
): AdvicePart[] {
  const parts: AdvicePart[] = withoutFlags(withoutNotes(message, remedies))
    .split(QUOTED)
    .map((text, index) => (index % 2 ? { code: text.slice(1, -1) } : { text }));
  const commands = parts.map(({ code }) => code);

  for (const [index, code] of commands.entries()) {
    const remedy = remedies.find(({ command }) => command === code);
    const place = remedy ? destination(remedy, location) : code && namedControl(code, location);
    if (!place) continue;

    const before = parts[index - 1]?.text ?? "";
    const text = /(^|\. )$/.test(before) ? capitalize(place.text) : place.text;
    parts[index - 1] = { text: leadIn(before, place) };
    parts[index] = { code, href: place.href, text };
  }
  return parts;
}

/** Like `replaceCommands`, but a remedy that replaces no command follows the message. */
export function adviceParts(
  message: string,
  remedies: readonly Remedy[],
  location: string,
): AdvicePart[] {
  const parts = replaceCommands(message, remedies, location);
  const commands = parts.map(({ code }) => code);

  for (const remedy of remedies.filter(({ command }) => !commands.includes(command))) {
    const place = destination(remedy, location);
    if (!place?.href) continue;

    const verb = place.isButton ? " Use " : " See ";
    parts.push({ text: verb }, { text: place.text, href: place.href }, { text: "." });
  }
  return parts;
}
