// Shows the restore windows of continuous backups, and lets the user choose a time in them.

import type { Timestamp } from "@bufbuild/protobuf/wkt";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { type Query, useDebounced, useQuery } from "@/api/hooks";
import { afterFirst } from "@/api/reload";
import { type RestoreWindow, RestoreWindowState } from "@/generated";
import { capitalize, sentenceCase } from "@/model/format";
import {
  formatInstant,
  instantsOf,
  localizeTimes,
  suggestedTime,
  toLocalInput,
} from "@/model/restoreWindow";
import type { Tone } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { Card } from "@/ui/Card";
import { InputField, SelectField } from "@/ui/fields";
import { Loading, Notice } from "@/ui/states";
import { type Column, Table } from "@/ui/Table";
import { Message } from "@/ui/text";

/** Time without typing after which a time is planned. A plan makes a node upload its log. */
const PLAN_DELAY_MS = 500;

const TONES: Partial<Record<RestoreWindowState, Tone>> = {
  [RestoreWindowState.CURRENT]: "good",
  [RestoreWindowState.STARTING]: "busy",
  [RestoreWindowState.BEHIND]: "warning",
  [RestoreWindowState.UNSUPPORTED]: "bad",
};

/** Returns the restore windows that the user may see, once they are loaded. */
export function useRestoreWindows(): RestoreWindow[] {
  const { data } = useQuery((options) => api.alerts.getClusterStatus({}, options), [], {
    live: true,
    // A window falls behind, and its oldest part expires, without a commit.
    intervalMs: ({ restoreWindows }) => afterFirst(restoreWindows.map(({ validFor }) => validFor)),
  });
  return data?.restoreWindows ?? [];
}

export function hasIntervals({ intervals }: RestoreWindow): boolean {
  return intervals.length > 0;
}

/** A local time with seconds and offset, which `ctl` accepts for `--at`. */
export function Instant({ value }: { value?: Timestamp }) {
  if (!value) return null;
  const text = formatInstant(value);
  return (
    <time class="instant" dateTime={text}>
      {text}
    </time>
  );
}

function Intervals({ of: { intervals } }: { of: RestoreWindow }) {
  return intervals.map(({ start, end }) => (
    <div key={start?.seconds} class="interval">
      <Instant value={start} /> to <Instant value={end} />
    </div>
  ));
}

interface WindowCardProps {
  windows: RestoreWindow[];
  /** Returns the button that restores a window which has intervals. */
  action: (window: RestoreWindow) => ComponentChildren;
}

export function WindowCard({ windows, action }: WindowCardProps) {
  if (windows.length === 0) return null;
  const columns: Column<RestoreWindow>[] = [
    { title: "Volume", cell: ({ volume }) => volume },
    {
      title: "Status",
      kind: "text",
      cell: ({ state, detail }) => (
        <>
          <Badge tone={TONES[state] ?? "neutral"} label={sentenceCase(RestoreWindowState[state])} />{" "}
          <Message text={capitalize(detail)} />
        </>
      ),
    },
    {
      title: "Restorable",
      kind: "text",
      cell: (row) => (hasIntervals(row) ? <Intervals of={row} /> : "No time yet"),
      sortKey: ({ intervals }) => Number(intervals.at(-1)?.end?.seconds ?? 0),
    },
    { title: "Actions", kind: "actions", cell: (row) => hasIntervals(row) && action(row) },
  ];
  return (
    <Card title="Restore windows">
      <Table
        rows={windows}
        columns={columns}
        rowKey={({ stack, volume }) => `${stack} ${volume}`}
      />
    </Card>
  );
}

/** Returns the chosen time, and the fields that choose it. It may lie outside the `windows`. */
export function useTimePicker(windows: RestoreWindow[]) {
  // The suggestion must not move while the user reads the plan.
  const [suggested, setSuggested] = useState<Timestamp>();
  if (!suggested && windows.some(hasIntervals)) setSuggested(suggestedTime(windows));
  const [typed, setTyped] = useState<string>();
  const [chosen, choose] = useState<string>();

  const input = typed ?? (suggested ? toLocalInput(suggested) : "");
  const instants = instantsOf(input);
  const preferred = chosen ?? (suggested && formatInstant(suggested));
  const at = instants.find((instant) => formatInstant(instant) === preferred) ?? instants[0];
  const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;

  const fields = (
    <>
      <InputField
        label={`Time (${zone})`}
        hint={
          input && !at
            ? "The clocks skipped this time."
            : "The database gets every commit up to the beginning of this second."
        }
        type="datetime-local"
        step={1}
        required
        value={input}
        onInput={(event) => setTyped(event.currentTarget.value)}
      />
      {at && instants.length > 1 && (
        <SelectField
          label="This time occurred twice"
          value={formatInstant(at)}
          onChange={(event) => choose(event.currentTarget.value)}
        >
          {instants.map(formatInstant).map((text) => (
            <option key={text}>{text}</option>
          ))}
        </SelectField>
      )}
      {windows.map((row) => (
        <div key={row.volume}>
          {row.volume} can be restored {hasIntervals(row) ? "from:" : "to no time yet."}
          <Intervals of={row} />
        </div>
      ))}
    </>
  );
  return { at, fields };
}

/**
 * Asks the leader for the plan of the request that `keys` identify, once they stop changing. The
 * result is empty until then, so that no outdated plan can be confirmed.
 */
export function usePlan<T>(
  load: (options: { signal: AbortSignal }) => Promise<T | undefined>,
  keys: unknown[],
): Query<T | undefined> {
  const key = keys.join("\n");
  const isSettled = useDebounced(key, PLAN_DELAY_MS) === key;
  const { data, error, remedies } = useQuery(
    async (options) => (isSettled ? load(options) : undefined),
    [key, String(isSettled)],
  );
  return error ? { error, remedies } : { data };
}

/** Renders a plan, or the leader's refusal. */
export function Planned<T>({
  plan: { data, error, remedies },
  children,
}: {
  plan: Query<T | undefined>;
  children: (data: T) => ComponentChildren;
}) {
  if (error)
    return (
      <Notice tone="bad" remedies={remedies}>
        {localizeTimes(error)}
      </Notice>
    );
  return data ? children(data) : <Loading />;
}
