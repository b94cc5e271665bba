import { SnapshotDoubt } from "@/generated";
import { Badge } from "@/ui/Badge";

/** Marks a snapshot or backup that may be forged, and is never restored by default. */
export function DoubtBadge({ doubt }: { doubt: SnapshotDoubt }) {
  return <Badge tone="warning" label={doubt === SnapshotDoubt.FUTURE ? "Future" : "Unrecorded"} />;
}
