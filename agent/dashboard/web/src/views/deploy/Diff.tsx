import { EqualIcon } from "lucide-preact";
import { DiffAction, type FieldDiff, type ObjectDiff } from "@/generated";
import { shortenDigests } from "@/model/format";
import type { Status } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { Empty } from "@/ui/states";

const ACTIONS: Record<DiffAction, Status> = {
  [DiffAction.UNSPECIFIED]: { tone: "neutral", label: "Change" },
  [DiffAction.CREATE]: { tone: "good", label: "Create" },
  [DiffAction.UPDATE]: { tone: "busy", label: "Update" },
  [DiffAction.REMOVE]: { tone: "bad", label: "Remove" },
};

export function Diff({ changes }: { changes: ObjectDiff[] }) {
  if (changes.length === 0) return <Empty icon={EqualIcon} title="No changes" />;
  return changes.map(({ kind, name, action, fields }) => (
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
            <FieldChange key={field} field={field} />
          ))}
        </div>
      )}
    </div>
  ));
}

function FieldChange({ field: { path, before, after } }: { field: FieldDiff }) {
  return (
    <>
      {before !== undefined && <pre data-tone="bad">{`- ${path}: ${shortenDigests(before)}`}</pre>}
      {after !== undefined && <pre data-tone="good">{`+ ${path}: ${shortenDigests(after)}`}</pre>}
    </>
  );
}
