import { EqualIcon, EyeIcon, EyeOffIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { DiffAction, type FieldDiff, type ObjectDiff } from "@/generated";
import { shortenDigests } from "@/model/format";
import type { Status } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { Button } from "@/ui/Button";
import { Empty } from "@/ui/states";

const ACTIONS: Record<DiffAction, Status> = {
  [DiffAction.UNSPECIFIED]: { tone: "neutral", label: "Change" },
  [DiffAction.CREATE]: { tone: "good", label: "Create" },
  [DiffAction.UPDATE]: { tone: "busy", label: "Update" },
  [DiffAction.REMOVE]: { tone: "bad", label: "Remove" },
};

export function Diff({ changes }: { changes: ObjectDiff[] }) {
  const [revealed, setRevealed] = useState(false);
  if (changes.length === 0) return <Empty icon={EqualIcon} title="No changes" />;
  const canReveal = changes.some(({ fields }) =>
    fields.some((field) => (field.revealedBefore ?? field.revealedAfter) !== undefined),
  );
  const objects = changes.map(({ kind, name, action, fields }) => (
    <div key={`${kind}/${name}`}>
      <div class="row">
        <Badge {...ACTIONS[action]} />
        <strong>{name}</strong>
        <span class="muted">
          {kind}
          {kind === "volume" && action === DiffAction.REMOVE && " (its data is kept)"}
        </span>
      </div>
      {fields.length > 0 && (
        <div class="diff">
          {fields.map((field) => (
            <FieldChange key={field} field={field} revealed={revealed} />
          ))}
        </div>
      )}
    </div>
  ));
  return (
    <>
      {canReveal && (
        <div class="row">
          <Button icon={revealed ? EyeOffIcon : EyeIcon} onClick={() => setRevealed(!revealed)}>
            {revealed ? "Hide values" : "Reveal values"}
          </Button>
        </div>
      )}
      {objects}
    </>
  );
}

function FieldChange({ field, revealed }: { field: FieldDiff; revealed: boolean }) {
  const { path } = field;
  const before = revealed ? (field.revealedBefore ?? field.before) : field.before;
  const after = revealed ? (field.revealedAfter ?? field.after) : field.after;
  // Both sides look the same if the values are hidden.
  if (before === after) return <pre data-tone="busy">{`~ ${path}: changed`}</pre>;
  return (
    <>
      {before !== undefined && <pre data-tone="bad">{`- ${path}: ${shortenDigests(before)}`}</pre>}
      {after !== undefined && <pre data-tone="good">{`+ ${path}: ${shortenDigests(after)}`}</pre>}
    </>
  );
}
