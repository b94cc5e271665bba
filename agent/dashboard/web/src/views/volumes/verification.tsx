import { api } from "@/api/client";
import type { ClusterVolume } from "@/generated";
import { verificationStatus } from "@/state/status";
import { Badge } from "@/ui/Badge";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Notice } from "@/ui/states";
import { Time } from "@/ui/text";

/** Shows the result and the time of the last comparison of a mirror's copies. */
export function LastVerification({ volume }: { volume: ClusterVolume }) {
  const finishedAt = volume.mirror?.verification?.finishedAt;
  return (
    <>
      <Badge {...verificationStatus(volume)} /> {finishedAt && <Time value={finishedAt} />}
    </>
  );
}

/** Shows the progress of a running or requested verification. */
export function VerificationNotice({ volume }: { volume: ClusterVolume }) {
  const percent = volume.mirrorStatus?.verificationPercent;
  if (percent !== undefined) return <Notice tone="busy">Comparing the copies ({percent}%).</Notice>;
  if (!volume.mirror?.verification?.requested) return null;
  return <Notice tone="busy">The copies are compared once they are in sync.</Notice>;
}

export function VerifyDialog({ volume }: { volume: ClusterVolume }) {
  const verify: SubmitHandler = async () => {
    await api.control.verifyVolume({ volume: volume.id });
    return `Verifying ${volume.name}`;
  };
  return (
    <FormDialog title={`Verify ${volume.name}`} submitLabel="Verify" onSubmit={verify}>
      <p>
        Both nodes read the whole volume and compare their copies while the services run. If they
        differ, neither is overwritten until you choose a copy.
      </p>
      {volume.mirror?.primaryUnreadable && (
        <Notice tone="warning">
          This tries the resync again. If the disk of {volume.nodeName} still fails, the services
          restart.
        </Notice>
      )}
    </FormDialog>
  );
}
