// Compares and describes the permissions of users, tokens and rules.

import { type Access, UserRole, type WhoAmIResponse } from "@/generated";

/** Returns whether the user `after` may certainly see everything that `before` could. */
export function keepsAccess(before: WhoAmIResponse, after: WhoAmIResponse): boolean {
  const keeps = (list: "stacks" | "grants") =>
    before.access?.[list].every((entry) => after.access?.[list].includes(entry));
  const isSameRole = before.name === after.name && before.access?.role === after.access?.role;
  const isNewlyLimited = coversAllStacks(before.access) && !coversAllStacks(after.access);
  return Boolean(isSameRole && !isNewlyLimited && keeps("stacks") && keeps("grants"));
}

/** Returns whether `access` has no list of stacks, which gives its role the whole cluster. */
export function coversAllStacks(access?: Access): boolean {
  return access?.stacks.length === 0 && access.role !== UserRole.DEPLOYER;
}

/** Returns the entries of `patterns` that name a stack, but none of those that `exist`. */
export function unknownStacks(patterns: string[], exist: string[]): string[] {
  return patterns.filter((pattern) => !pattern.includes("*") && !exist.includes(pattern));
}
