// Parses the inputs of the forms for Git sources.

import { matchesPattern } from "./objects";

/** Returns `HOST` or `HOST:PORT` for an ssh:// or scp-style URL, and "" for any other URL. */
export function sshServer(url: string): string {
  const pattern = url.includes("://")
    ? /^ssh:\/\/(?:[^@/]+@)?([^/]+)/
    : /^(?:[^@/]+@)?(\[.+\]|[^:/]+):/;
  return url.match(pattern)?.[1] ?? "";
}

/** Returns the fingerprint of a `TYPE BASE64` key as `ssh-keygen -l` prints it. */
export async function fingerprint(key: string): Promise<string> {
  const [type, data = ""] = key.split(" ");
  const bytes = Uint8Array.from(atob(data), (character) => character.charCodeAt(0));
  const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", bytes));
  return `SHA256:${btoa(String.fromCharCode(...digest)).replace(/=+$/, "")} (${type})`;
}

/** Returns the host name in `text`, which may be a pasted URL. */
export function parseHost(text: string): string {
  const [, host] = text.trim().match(/^(?:https?:\/\/)?((?:\*\.)?[\w.-]+)\/?$/) ?? [];
  if (!host) throw new Error("Enter a domain without a port or path, such as shop.example.com");
  return host.toLowerCase();
}

/** Returns the grant that a route for `host` needs, unless `grants` include it. */
export function missingDomainGrants(grants: string[], host: string): string[] {
  const grant = `domain=${host}`;
  return holdsDomainGrant(grants, grant) ? [] : [grant];
}

/** Returns whether `grant` is for host names that the grants `held` include. */
export function holdsDomainGrant(held: string[], grant: string): boolean {
  return held.some((own) => own.startsWith("domain=") && matchesPattern(own.toLowerCase(), grant));
}

export function splitList(text: string): string[] {
  return text
    .split(/[,\n]/)
    .map((entry) => entry.trim())
    .filter(Boolean);
}
