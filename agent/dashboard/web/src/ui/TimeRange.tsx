import { useMemo } from "preact/hooks";
import { Select, useUrlState } from "@/ui/fields";

const PRESET_MINUTES = { 5: "Last 5 minutes", 60: "Last hour", 1440: "Last 24 hours" };

/** Returns the time range in the URL, in milliseconds since the epoch, and its controls. */
export function useTimeRange() {
  const [range, setRange] = useUrlState("range", "latest");
  const [from, setFrom] = useUrlState("from");
  const [to, setTo] = useUrlState("to");

  const bounds = useMemo(() => {
    if (range === "custom")
      return { since: Date.parse(from) || 0, until: Date.parse(to) || undefined };
    if (range === "all") return { since: 0 };
    return Number(range) > 0 ? { since: Date.now() - Number(range) * 60_000 } : {};
  }, [range, from, to]);

  const controls = (
    <>
      <Select label="Time range" value={range} onChange={setRange}>
        <option value="latest">Latest lines</option>
        {Object.entries(PRESET_MINUTES).map(([minutes, label]) => (
          <option key={minutes} value={minutes}>
            {label}
          </option>
        ))}
        <option value="all">All time</option>
        <option value="custom">Custom range</option>
      </Select>
      {range === "custom" && (
        <>
          <input
            type="datetime-local"
            aria-label="From"
            value={from}
            onChange={(event) => setFrom(event.currentTarget.value)}
          />
          <input
            type="datetime-local"
            aria-label="To"
            value={to}
            onChange={(event) => setTo(event.currentTarget.value)}
          />
        </>
      )}
    </>
  );
  return { bounds, controls };
}
