// Turns the remedies that accompany a message from the API into links to views.

import { type Remedy as ApiRemedy, RemedyKind } from "@/generated";
import { capitalize } from "./format";
import { gitTab, node, overview, page, service, stack, type Target, volume } from "./views";

export type Remedy = Pick<ApiRemedy, "kind" | "name" | "command"> & { commandNote?: string };

/** Text, code, or a link, which may replace `code`. */
export interface AdvicePart {
  text?: string;
  code?: string;
  href?: string;
}

/** The view of each action, and the button there that performs it. */
export const TARGETS: Record<RemedyKind, Target | undefined> = {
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
  [RemedyKind.RELEASE_RESERVATION]: [stack("page"), "Release"],
  [RemedyKind.CANCEL_OPERATION]: [overview, "Cancel"],
  [RemedyKind.USERS]: [page("Team")],
  [RemedyKind.UPDATE_CONFIG]: [page("Configs"), "Edit"],
  [RemedyKind.CLONE_STACK]: [stack("page"), "Clone"],
  [RemedyKind.RESTORE_VOLUME]: [volume("page"), "Restore"],
  [RemedyKind.STACK_REVISIONS]: [stack("revisions", "/revisions")],
};

/** The markup for code in a message. */
const QUOTED = /(`[^`]+`|"ctl [^"]+")/;
/** The markup for what only a terminal needs: a parenthesis that starts with a flag or a command. */
const TERMINAL_ASIDE = / \((?:--[a-z]|["`]ctl )(?:[^()]|\([^()]*\))*\)/g;

interface Destination {
  text: string;
  /** Unset if the user is already there. */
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

/** Adapts the word before a command to the view or button that replaces the command. */
function leadIn(text: string, { href, isButton }: Destination): string {
  const forView = href
    ? { run: "open", Run: "Open", with: "in" }
    : { run: "see", Run: "See", with: "on", in: "on" };
  const words: Record<string, string | undefined> = isButton ? { run: "use", Run: "Use" } : forView;
  return text.replace(/\b(\w+) $/, (_, word) => `${words[word] ?? word} `);
}

/** Removes the passages that only a terminal needs. An aside stays if a link replaces its command. */
export function withoutAsides(message: string, remedies: readonly Remedy[] = []): string {
  const known = remedies.filter(({ kind }) => TARGETS[kind]);
  const hasLink = (aside: string) =>
    known.some(({ command }) => aside.split(QUOTED)[1]?.slice(1, -1) === command);
  return known
    .reduce((text, { commandNote = "" }) => text.replaceAll(commandNote, ""), message)
    .replace(TERMINAL_ASIDE, (aside) => (hasLink(aside) ? aside : ""));
}

/**
 * Splits a message into parts, in which each remedy replaces its command. Nothing links to
 * `location`, the current path.
 */
export function replaceCommands(
  message: string,
  remedies: readonly Remedy[],
  location: string,
): AdvicePart[] {
  const parts: AdvicePart[] = withoutAsides(message, remedies)
    .split(QUOTED)
    .map((text, index) => (index % 2 ? { code: text.slice(1, -1) } : { text }));
  const commands = parts.map(({ code }) => code);

  for (const [index, code] of commands.entries()) {
    const remedy = remedies.find(({ command }) => command === code);
    const place = remedy && destination(remedy, location);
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

    const period = parts.at(-1)?.text?.endsWith(".") ? "" : ".";
    const verb = place.isButton ? "Use" : "See";
    parts.push(
      { text: `${period} ${verb} ` },
      { text: place.text, href: place.href },
      { text: "." },
    );
  }
  return parts;
}
