import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { useMemo } from "preact/hooks";
import { MINUTE_MS, parseRange } from "@/model/timeRange";
import { Select, useUrlState } from "./fields";

export { rangeQuery } from "@/model/timeRange";

const PRESET_MINUTES = { 5: "Last 5 minutes", 60: "Last hour", 1440: "Last 24 hours" };

/** Bounds in milliseconds since the epoch. */
export interface TimeBounds {
  since?: number;
  until?: number;
}

export function toTimestamps({ since, until }: TimeBounds) {
  const convert = (time?: number) => (time === undefined ? undefined : timestampFromMs(time));
  return { since: convert(since), until: convert(until) };
}

/** Edits a time in the local time zone. The URL has it in UTC, so that links can be shared. */
function TimeInput({ label }: { label: "From" | "To" }) {
  const [value, setValue] = useUrlState(label.toLowerCase());
  const date = new Date(value);
  const local = new Date(date.getTime() - date.getTimezoneOffset() * MINUTE_MS);
  return (
    <input
      type="datetime-local"
      aria-label={label}
      // `toJSON` returns null for an invalid date.
      value={local.toJSON()?.slice(0, 16) ?? ""}
      onChange={(event) => setValue(new Date(event.currentTarget.value).toJSON() ?? "")}
    />
  );
}

/** Returns the time range in the URL, and its controls. Only logs offer the range "latest". */
export function useTimeRange(initial: "latest" | "all") {
  const [range, setRange] = useUrlState("range", initial);
  const [from] = useUrlState("from");
  const [to] = useUrlState("to");

  const bounds = useMemo((): TimeBounds => {
    if (range === "custom") return parseRange(from, to);
    if (range === "all") return { since: 0 };
    return Number(range) > 0 ? { since: Date.now() - Number(range) * MINUTE_MS } : {};
  }, [range, from, to]);

  const controls = (
    <>
      <Select label="Time range" value={range} onChange={setRange}>
        {initial === "latest" && <option value="latest">Latest lines</option>}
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
          <TimeInput label="From" />
          <TimeInput label="To" />
        </>
      )}
    </>
  );
  return { bounds, controls };
}
