// Searches the catalog, and checks its links. Everything in an entry is untrusted.

import type { TemplateEntry } from "@/generated";
import { matchesQuery } from "./objects";

/** Returns the entries that match `query`, with matching names first and unavailable entries last. */
export function searchTemplates(entries: readonly TemplateEntry[], query: string): TemplateEntry[] {
  const rank = ({ name, title, unavailableReason }: TemplateEntry) => {
    if (unavailableReason) return 2;
    return matchesQuery(`${name} ${title}`, query) ? 0 : 1;
  };
  return entries
    .filter(({ name, title, description, tags }) =>
      matchesQuery([name, title, description, ...tags].join(" "), query),
    )
    .sort((a, b) => rank(a) - rank(b));
}

/** Parses a link to a website. Refuses other schemes, and a login, which can disguise the host. */
export function webUrl(text: string): URL | undefined {
  if (!URL.canParse(text)) return undefined;
  const url = new URL(text);
  const hasLogin = url.username !== "" || url.password !== "";
  return ["http:", "https:"].includes(url.protocol) && !hasLogin ? url : undefined;
}

/** Returns the address to offer for `allow`. A route would not see that of a socket or tunnel. */
export function allowableAddress(address = ""): string {
  return /^(127\.|::1$|local$)/.test(address) ? "" : address;
}
