import { type ClusterRecovery, RecoveryMode, RecoveryStep } from "@/generated";
import { Notice } from "@/ui/states";

function describe({ mode, step }: ClusterRecovery): string | undefined {
  if (step !== RecoveryStep.UNSPECIFIED) return "No task starts until the volumes are restored.";
  switch (mode) {
    case RecoveryMode.RESUME:
      return undefined;
    case RecoveryMode.DRILL:
      return "This is a drill. Outbound traffic, backups and notifiers are off.";
    case RecoveryMode.UNCONFIRMED:
      return 'Backups and notifiers are paused until you run "ctl cluster resume".';
    default:
      return 'Nothing runs until you run "ctl cluster resume" or "ctl cluster drill".';
  }
}

/** Warns that the cluster was restored from a backup and has not been resumed. */
export function RecoveryNotice({ recovery }: { recovery?: ClusterRecovery }) {
  const text = recovery && describe(recovery);
  return text ? (
    <Notice tone="warning" title="This cluster was restored from a backup">
      {text}
    </Notice>
  ) : null;
}
