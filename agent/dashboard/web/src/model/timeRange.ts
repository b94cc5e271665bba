// A custom time range in a URL. Its ends are minutes, and both belong to the range.

export const MINUTE_MS = 60_000;

const startOfMinute = (time: number) => Math.floor(time / MINUTE_MS) * MINUTE_MS;

/** Returns the query string that selects a period, widened to whole minutes. */
export function rangeQuery(since: number, until: number): string {
  const [from, to] = [since, until].map((time) => new Date(startOfMinute(time)).toISOString());
  return `?range=custom&from=${from}&to=${to}`;
}

/** Returns the bounds in milliseconds since the epoch. An invalid end is open. */
export function parseRange(from: string, to: string) {
  const until = startOfMinute(Date.parse(to)) + MINUTE_MS - 1;
  return { since: Date.parse(from) || 0, until: until || undefined };
}
