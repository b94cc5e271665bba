import { CalendarClockIcon, PlayIcon, RotateCwIcon, ScalingIcon, Undo2Icon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { errorInfo } from "@/api/errors";
import { useQuery } from "@/api/hooks";
import { ErrorReason, RunState, SecretChoice, UpdateOrder, VolumeReplicas } from "@/generated";
import { plural, shortImage } from "@/model/format";
import { nameOf, replicaVolumes } from "@/model/objects";
import { cluster, type LiveService, stackNameOf } from "@/state/cluster";
import { isJob, isStopped } from "@/state/status";
import { DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, SelectField } from "@/ui/fields";
import { lazyDialog } from "@/ui/lazyDialog";
import { Loaded, Notice } from "@/ui/states";
import { GitRollbackNotice } from "@/views/deploy/GitRollbackNotice";
import { SecretChoiceField } from "@/views/deploy/SecretChoiceField";
import { RunStateButton } from "./RunStateButton";
import { useShutdownPlan } from "./shutdown";
import { forceUpdate, updateService } from "./update";

const RunJobDialog = lazyDialog(async () => (await import("./jobDialogs")).RunJobDialog);
const SuspendJobDialog = lazyDialog(async () => (await import("./jobDialogs")).SuspendJobDialog);

export function ServiceActions({ service }: { service: LiveService }) {
  const mode = service.spec?.mode?.mode;
  return (
    <>
      <DialogButton icon={Undo2Icon} dialog={<RollbackDialog name={nameOf(service)} />}>
        Roll back
      </DialogButton>
      {isStopped(service) ? (
        <RunStateButton kind="service" name={nameOf(service)} state={RunState.STARTED} />
      ) : (
        <>
          <RunStateButton kind="service" name={nameOf(service)} state={RunState.STOPPED} />
          {service.spec?.schedule && (
            <DialogButton icon={CalendarClockIcon} dialog={<SuspendJobDialog service={service} />}>
              {service.spec.schedule.suspended ? "Resume" : "Suspend"}
            </DialogButton>
          )}
          {isJob(service) ? (
            <DialogButton
              variant="primary"
              icon={PlayIcon}
              dialog={<RunJobDialog service={service} />}
            >
              Run now
            </DialogButton>
          ) : (
            <DialogButton icon={RotateCwIcon} dialog={<RestartDialog service={service} />}>
              Restart
            </DialogButton>
          )}
        </>
      )}
      {mode?.case === "replicated" && (
        <DialogButton
          variant="primary"
          icon={ScalingIcon}
          dialog={<ScaleDialog service={service} current={Number(mode.value.replicas)} />}
        >
          Scale
        </DialogButton>
      )}
    </>
  );
}

function ScaleDialog({ service, current }: { service: LiveService; current: number }) {
  const name = nameOf(service);
  const [replicas, setReplicas] = useState(current);
  const { undecided, shared } = replicaVolumes(service, replicas > 1 ? cluster.volumes.list : []);
  const consequences = useShutdownPlan({ services: replicas === 0 ? [name] : [] });
  const scale: SubmitHandler = async (field, consent) => {
    const { warnings } = await api.control.scaleService(
      {
        service: name,
        replicas: BigInt(replicas),
        volumeReplicas: Number(field("volumes")),
      },
      consent,
    );
    return [`Scaling ${name} to ${plural(replicas, "replica")}`, ...warnings].join("\n");
  };
  return (
    <FormDialog
      title={`Scale ${name}`}
      submitLabel="Scale"
      destructive={(replicas === 0 && current > 0) || shared.length > 0}
      consequences={consequences}
      onSubmit={scale}
    >
      <InputField
        label="Replicas"
        type="number"
        min={0}
        required
        defaultValue={current}
        onFocus={(event) => event.currentTarget.select()}
        onInput={(event) => setReplicas(event.currentTarget.valueAsNumber)}
      />
      {shared.length > 0 && (
        <Notice tone="bad" title={`All replicas will write to ${shared.join(", ")}`}>
          This corrupts most databases. To give each replica its own data, use a named volume with{" "}
          <code>x-shoal-replicas: separate</code>.
        </Notice>
      )}
      {undecided.length > 0 && (
        <SelectField
          label="Volumes"
          name="volumes"
          required
          hint={`Applies to ${undecided.join(", ")}. Sharing a volume corrupts most databases.`}
        >
          <option value="">Choose…</option>
          <option value={VolumeReplicas.SEPARATE}>Each new replica gets an empty volume</option>
          <option value={VolumeReplicas.SHARED}>All replicas share the volume on one node</option>
        </SelectField>
      )}
      {replicas < current && (
        <Notice tone="warning">
          {replicas === 0
            ? "This stops all tasks. The service is unavailable until you scale it up."
            : `This stops ${plural(current - replicas, "task")}.`}{" "}
          Files written outside volumes are lost.
        </Notice>
      )}
    </FormDialog>
  );
}

function RestartDialog({ service }: { service: LiveService }) {
  const name = nameOf(service);
  const restart: SubmitHandler = (_, consent) =>
    updateService(name, `Restarting ${name}`, forceUpdate, consent);
  const { order, parallelism = 1n } = service.spec?.update ?? {};
  const stopsAll =
    order !== UpdateOrder.START_FIRST &&
    (parallelism === 0n || parallelism >= service.counts.desired);
  return (
    <FormDialog title={`Restart ${name}?`} submitLabel="Restart" destructive onSubmit={restart}>
      <p>This replaces every task with a new container. Files written outside volumes are lost.</p>
      {stopsAll && (
        <Notice tone="warning">The service is unavailable until a new task is running.</Notice>
      )}
    </FormDialog>
  );
}

function RollbackDialog({ name }: { name: string }) {
  const [secrets, setSecrets] = useState(SecretChoice.KEEP);
  // The leader names the secrets and variables that need a choice, in its answer to the first attempt.
  const [conflicts, setConflicts] = useState<string[]>([]);
  const earlier = useQuery(
    async (options) => {
      const { service } = await api.control.getService({ service: name }, options);
      return service?.revisions.slice(0, -1).reverse() ?? [];
    },
    [name],
  );
  const rollBack: SubmitHandler = async (field, consent) => {
    const request = {
      service: name,
      revision: BigInt(field("revision")),
      secrets: conflicts.length > 0 ? secrets : SecretChoice.UNSPECIFIED,
    };
    try {
      const { revision, unchanged, warnings } = await api.control.rollbackService(request, consent);
      const confirmation = unchanged
        ? `${name} already matches revision ${revision}`
        : `Restoring revision ${revision} of ${name}`;
      return [confirmation, ...warnings].join("\n");
    } catch (error) {
      const { reason, name: names = "" } = errorInfo(error);
      if (reason !== ErrorReason.SECRET_CONFLICT) throw error;
      setConflicts([names]);
      throw new Error(`This revision had another value for ${names}. Choose the value to use.`);
    }
  };
  return (
    <FormDialog
      title={`Roll back ${name}?`}
      submitLabel="Roll back"
      destructive
      disabled={!earlier.data?.length}
      onSubmit={rollBack}
    >
      <GitRollbackNotice stack={stackNameOf(cluster.services.named(name))} />
      <Loaded query={earlier}>
        {(revisions) =>
          revisions.length === 0 ? (
            <p>This service has no earlier revision.</p>
          ) : (
            <>
              <p>
                This replaces the tasks that differ from the selected revision. Data in volumes is
                not rolled back.
              </p>
              <SelectField label="Revision" name="revision" onChange={() => setConflicts([])}>
                {revisions.map(({ number, spec, origin }) => (
                  <option
                    key={number}
                    value={String(number)}
                  >{`#${number} · ${shortImage(spec?.task?.container?.image)} · ${origin}`}</option>
                ))}
              </SelectField>
              <SecretChoiceField names={conflicts} value={secrets} onChange={setSecrets} />
            </>
          )
        }
      </Loaded>
    </FormDialog>
  );
}
