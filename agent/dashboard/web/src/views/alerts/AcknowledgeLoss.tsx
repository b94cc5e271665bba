import { api } from "@/api/client";
import { type Alert, AlertCondition, type AlertSubject } from "@/generated";
import { capitalize } from "@/model/format";
import { volumeReference } from "@/model/objects";
import { cluster } from "@/state/cluster";
import { DialogButton, FormDialog } from "@/ui/Dialog";
import { Notice } from "@/ui/states";

/** Returns the name that selects the subject's repository. Its volume may no longer exist. */
function repositoryOf({ kind, id, name }: AlertSubject): string {
  if (kind === "cluster") return "_cluster";
  const volume = cluster.volumes.get(id);
  return volume ? volumeReference(volume) : name;
}

/** Offers to clear an alert about vanished snapshots, which never ends by itself. */
export function AcknowledgeLossButton({ alert }: { alert: Alert }) {
  const { condition, subject, summary } = alert;
  if (condition !== AlertCondition.BACKUP_LOST || !subject) return null;

  const acknowledge = async () => {
    const source = { volume: repositoryOf(subject) };
    await api.control.checkBackups({ source, acknowledgeLoss: true });
    return "Acknowledged the loss";
  };
  const dialog = (
    <FormDialog
      title="Acknowledge lost backups"
      submitLabel="Acknowledge"
      destructive
      onSubmit={acknowledge}
    >
      <Notice tone="warning">{capitalize(summary)}</Notice>
      <p>
        This clears the alert and recovers nothing. First find out who deleted the snapshots, and
        recover the bucket's earlier versions before they expire.
      </p>
    </FormDialog>
  );
  return (
    <DialogButton variant="quiet" dialog={dialog}>
      Acknowledge
    </DialogButton>
  );
}
