// The user's permissions. They only select the actions to offer; the server enforces them.

import { batch, signal } from "@preact/signals";
import { sessionKey } from "@/api/session";
import { LoginMethod, UserRole, type WhoAmIResponse } from "@/generated";
import { keepsAccess } from "@/model/access";
import { holdsDomainGrant } from "@/model/git";
import { matchesPattern } from "@/model/objects";
import { isPreview } from "./cluster";

export const user = signal<WhoAmIResponse>();

/**
 * Counts how often this tab has lost access: by a change of permissions, or by the end of its login.
 * All components are then mounted again. Other state must reset itself with `onAccessLost`.
 */
export const accessLosses = signal(0);

/** Calls `forget` after each loss of access. `user` then has the new permissions, if any. */
export function onAccessLost(forget: () => void) {
  accessLosses.subscribe((count) => count > 0 && forget());
}

/** Sets the user, or none after the end of a login. */
export function setUser(current?: WhoAmIResponse) {
  const previous = user.peek();
  batch(() => {
    user.value = current;
    const hasLostAccess = previous && !(current && keepsAccess(previous, current));
    if (hasLostAccess) accessLosses.value = accessLosses.peek() + 1;
  });
}

sessionKey.subscribe(() => setUser(undefined));

export const shortName = (name: string) => name.replace(/^(token|user):/, "");

const role = () => user.value?.access?.role ?? UserRole.UNSPECIFIED;

/** Returns whether a link has enrolled this browser. `ctl dashboard` has sessions of its own. */
export const isEnrolled = () =>
  user.value?.method === LoginMethod.INVITATION && location.protocol === "https:";
export const isAdmin = () => role() === UserRole.ADMIN;
/** Returns whether the user sees only certain stacks, and nothing about the cluster as a whole. */
export const isLimitedViewer = () =>
  role() === UserRole.VIEWER && Boolean(user.value?.access?.stacks.length);
export const canDeploy = () => role() >= UserRole.DEPLOYER;

/** Returns whether the user may change a stack. Only admins manage objects outside any stack. */
export function canManage(stack: string): boolean {
  if (isAdmin()) return true;
  const patterns = user.value?.access?.stacks ?? [];
  return canDeploy() && stack !== "" && patterns.some((pattern) => matchesPattern(pattern, stack));
}

/** Returns whether the user may edit a stack's project and Git source, as nobody may for a preview. */
export function canEdit(stack: string): boolean {
  return canManage(stack) && !isPreview(stack);
}

/** Returns whether the user may give `grant` to a Git source that the user manages. */
export function canGrant(grant: string): boolean {
  return isAdmin() || holdsDomainGrant(user.value?.access?.grants ?? [], grant);
}

/** A viewer reads the logs of all stacks that it sees, and a deployer only its own. */
export function canReadLogs(stack: string): boolean {
  return role() === UserRole.VIEWER || canManage(stack);
}
