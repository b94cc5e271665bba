import type { Status } from "@/state/status";

export function Badge({ tone, label }: Status) {
  return (
    <span class="badge" data-tone={tone}>
      {label}
    </span>
  );
}

/** A list of short technical values, such as ports or labels. */
export function Tags({ values }: { values: string[] }) {
  if (values.length === 0) return null;
  return (
    <span class="tags">
      {values.map((value) => (
        <code key={value}>{value}</code>
      ))}
    </span>
  );
}

export function Labels({ labels = {} }: { labels?: Record<string, string> }) {
  return (
    <Tags
      values={Object.entries(labels)
        .map(([name, value]) => `${name}=${value}`)
        .sort()}
    />
  );
}
