import { PortProtocol, type PortSpec } from "@/generated";

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
const TIME_UNITS = [
  ["day", 86_400],
  ["hour", 3600],
  ["minute", 60],
] as const;
const exactTime = new Intl.DateTimeFormat("en", {
  month: "short",
  day: "2-digit",
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  hourCycle: "h23",
});
const relativeTime = new Intl.RelativeTimeFormat("en");

/** Rounds to three significant digits, but keeps all digits of the integer part. */
export function formatNumber(value: number): string {
  return value >= 100
    ? Math.round(value).toLocaleString("en")
    : String(Number(value.toPrecision(3)));
}

export function formatBytes(bytes: number | bigint): string {
  const value = Math.round(Number(bytes));
  const unit = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), BYTE_UNITS.length - 1);
  return `${formatNumber(value / 1024 ** unit)} ${BYTE_UNITS[unit]}`;
}

export function formatByteRate(bytesPerSecond: number): string {
  return `${formatBytes(bytesPerSecond)}/s`;
}

export function formatPercent(fraction: number): string {
  return `${formatNumber(Number((fraction * 100).toFixed(2)))}%`;
}

export function formatLatency(seconds: number): string {
  return seconds < 1 ? `${formatNumber(seconds * 1000)} ms` : `${formatNumber(seconds)} s`;
}

/** Formats an offset from now, such as "5 minutes ago" or "in 30 days". */
export function formatRelative(offsetMs: number): string {
  const seconds = offsetMs / 1000;
  const unit = TIME_UNITS.find(([, length]) => Math.abs(seconds) >= length);
  if (unit) return relativeTime.format(Math.round(seconds / unit[1]), unit[0]);
  return seconds > 10 ? "within a minute" : "just now";
}

export function plural(count: number | bigint, noun: string): string {
  return `${count.toLocaleString("en")} ${noun}${Number(count) === 1 ? "" : "s"}`;
}

export function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** Formats milliseconds since the epoch in the local time zone, such as "Mar 05, 14:03:59". */
export function formatTime(time: number): string {
  return exactTime.format(time);
}

export function shortenDigests(text: string): string {
  return text.replace(/(sha256:[0-9a-f]{12})[0-9a-f]{52}/g, "$1…");
}

/** Turns an enum value's name, such as ROLLING_BACK, into "Rolling back". */
export function sentenceCase(name = "unknown"): string {
  return capitalize(name.toLowerCase().replaceAll("_", " "));
}

export function shortId(id: string): string {
  return id.replace(/^sha256:/, "").slice(0, 12);
}

/** Removes the pinned digest and the default registry from an image reference. */
export function shortImage(reference = ""): string {
  return reference.replace(/@sha256:.*/, "").replace(/^docker\.io\/(library\/)?/, "");
}

export function formatPort(port: PortSpec): string {
  const range = (first: number) =>
    port.extraPorts ? `${first}-${first + port.extraPorts}` : first;
  const published = port.publishedPort ? range(port.publishedPort) : "dynamic";
  const target = port.singleTarget ? port.targetPort : range(port.targetPort);
  return `${port.hostIp && `${port.hostIp}:`}${published}:${target}/${PortProtocol[port.protocol].toLowerCase()}`;
}

export function formatResources(resources?: { nanoCpus: bigint; memoryBytes: bigint }): string {
  const { nanoCpus, memoryBytes } = resources ?? {};
  return [
    nanoCpus && plural(Number(nanoCpus) / 1e9, "CPU"),
    memoryBytes && formatBytes(memoryBytes),
  ]
    .filter(Boolean)
    .join(" · ");
}
