import { useState } from "preact/hooks";
import { useQuery } from "@/api/hooks";
import type { ClusterVolume } from "@/generated";
import { type DataReference, readBackup, setBackup } from "@/model/source/backup";
import {
  getIn,
  isMapping,
  isSame,
  type Mapping,
  setIn,
  type Value,
} from "@/model/source/yamlValue";
import { cluster, servicesOfStack } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, SelectField } from "@/ui/fields";
import { Loaded, Notice } from "@/ui/states";
import { useBackupCoverage } from "@/views/volumes/BackupCoverage";
import { loadSource, useReviewEdit } from "./review";

/** The keys of `x-shoal-backup` that the form edits. It keeps the others. */
const FIELDS = [
  {
    name: "schedule",
    label: "Schedule",
    hint: "Five cron fields, or @hourly, @daily or @weekly. Defaults to the cluster's schedule.",
  },
  { name: "time_zone", label: "Time zone", hint: "A name such as Europe/Berlin." },
  { name: "keep.daily", label: "Daily snapshots to keep" },
  { name: "keep.weekly", label: "Weekly snapshots to keep" },
  {
    name: "keep.monthly",
    label: "Monthly snapshots to keep",
    hint: "The next backup deletes the snapshots that no rule keeps.",
  },
];

function referenceTo(volume: ClusterVolume, stackName: string): DataReference {
  const stack = cluster.stacks.named(stackName);
  const mounts = servicesOfStack(stack?.id ?? "").flatMap(({ shortName, spec }) =>
    (spec?.task?.container?.mounts ?? [])
      .filter(({ source }) => source && [volume.name, volume.source].includes(source))
      .map(({ target }) => ({ service: shortName, target })),
  );
  return { key: stack?.spec?.volumes.find(({ name }) => name === volume.source)?.key, mounts };
}

function withFields(
  policy: Value,
  field: (name: string) => string,
  clusterRules: Mapping = {},
): Value {
  let result: Value = isMapping(policy) ? policy : {};
  for (const { name } of FIELDS) {
    const text = field(name).trim();
    result = setIn(result, name.split("."), /^\d+$/.test(text) ? Number(text) : text || undefined);
  }
  if (isSame(getIn(result, ["keep"]), null)) result = setIn(result, ["keep"], undefined);
  // A volume's first retention rule would otherwise end all of the cluster's rules.
  else if (!getIn(policy, ["keep"]) && !getIn(policy, ["repository"]))
    for (const [rule, count] of Object.entries(clusterRules))
      result = setIn(result, ["keep", rule], getIn(result, ["keep", rule]) ?? count);
  return isSame(result, null) || result;
}

export function BackupDialog({ volume, stack }: { volume: ClusterVolume; stack: string }) {
  const reviewEdit = useReviewEdit();
  const data = referenceTo(volume, stack);
  const coverage = useBackupCoverage();
  const query = useQuery(
    async () => ({ policy: readBackup((await loadSource(stack)).project, data) }),
    [volume.id],
  );
  const policy = query.data?.policy;
  const [chosen, choose] = useState<string>();
  const mode = chosen ?? (policy == null ? "cluster" : isSame(policy, false) ? "none" : "own");
  const lacksRepository =
    coverage && !coverage.policy && !(mode === "own" && getIn(policy, ["repository"]));

  const submit: SubmitHandler = (field) =>
    reviewEdit(stack, (project) => {
      const value =
        mode === "cluster"
          ? undefined
          : mode === "own" && withFields(readBackup(project, data), field, coverage?.policy?.keep);
      return setBackup(project, data, value);
    });
  return (
    <FormDialog
      title={`Backups of ${volume.name}`}
      submitLabel="Review"
      disabled={!query.data}
      onSubmit={submit}
    >
      <Loaded query={query}>
        {() => (
          <>
            <SelectField
              label="Policy"
              value={mode}
              onChange={(event) => choose(event.currentTarget.value)}
            >
              <option value="cluster">The cluster's policy</option>
              <option value="own">Its own settings</option>
              <option value="none">No backups</option>
            </SelectField>
            {mode !== "none" && lacksRepository && (
              <Notice tone="warning">
                The cluster has no backup repository yet. An admin can set one on the Backups page.
              </Notice>
            )}
            {mode !== "own" && isMapping(policy) && (
              <Notice tone="warning">
                This deletes the volume's own settings: {Object.keys(policy).join(", ")}.
              </Notice>
            )}
            {mode === "none" && (
              <Notice tone="warning">Data that is written from now on cannot be restored.</Notice>
            )}
            {mode === "own" &&
              FIELDS.map((props) => (
                <InputField
                  key={props.name}
                  {...props}
                  defaultValue={String(getIn(policy, props.name.split(".")) ?? "")}
                />
              ))}
          </>
        )}
      </Loaded>
    </FormDialog>
  );
}
