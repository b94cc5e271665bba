import { useState } from "preact/hooks";
import { api } from "@/api/client";
import type { BackupPolicy } from "@/generated";
import { CopyButton } from "@/ui/Button";
import { FormDialog, openDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, TextField } from "@/ui/fields";
import { ResultDialog } from "@/ui/ResultDialog";
import { Notice, Notices } from "@/ui/states";

const RULES = ["last", "hourly", "daily", "weekly", "monthly", "yearly"];

export function formatRetention({ keep }: BackupPolicy): string {
  return RULES.flatMap((rule) => (keep[rule] ? `${rule}=${keep[rule]}` : [])).join(", ") || "all";
}

function parseRetention(text: string): Record<string, number> {
  const rules = text === "all" ? [] : text.split(/[\s,]+/).filter(Boolean);
  const entries = rules.map((rule) => {
    const [, name, count] = rule.match(/^(\w+)=(\d{1,6})$/) ?? [];
    if (!name) throw new Error(`Invalid rule "${rule}": expected RULE=COUNT, such as daily=7`);
    return [name, Number(count)];
  });
  return Object.fromEntries(entries);
}

export function PolicyDialog({ policy }: { policy?: BackupPolicy }) {
  const before = {
    location: policy?.repository?.location,
    keep: policy && formatRetention(policy),
  };
  const [location, setLocation] = useState(before.location ?? "");
  const [keep, setKeep] = useState(before.keep ?? "");
  const [rotateKey, setRotateKey] = useState(false);
  const save: SubmitHandler = async (field) => {
    const credentials = field("credentials").replaceAll("\r", "").trim();
    // An empty field keeps the cluster's value, which may have changed since the form was opened.
    const changed = (value: string, initial?: string) => (value === initial ? "" : value);
    const newLocation = changed(location.trim(), before.location);
    const { recoveryKey, warnings, started } = await api.backupPolicies.setBackupPolicy({
      policy: {
        repository: newLocation ? { location: newLocation } : undefined,
        schedule: changed(field("schedule"), policy?.schedule),
        timeZone: changed(field("zone"), policy && (policy.timeZone || "UTC")),
        keep: keep === before.keep ? {} : parseRetention(keep.trim()),
      },
      keepAll: changed(keep.trim(), before.keep) === "all",
      credentials: credentials ? new TextEncoder().encode(credentials) : undefined,
      recoveryKey: field("key").trim(),
      rotateKey,
    });
    if (recoveryKey || warnings.length > 0)
      openDialog(<KeyDialog recoveryKey={recoveryKey} warnings={warnings} />);
    return started ? "Saved the policy, and started the first backup" : "Saved the backup policy";
  };
  return (
    <FormDialog title="Backup policy" submitLabel="Save" onSubmit={save}>
      <InputField
        label="Repository"
        required
        value={location}
        onInput={(event) => setLocation(event.currentTarget.value)}
        hint="s3:HOST/BUCKET, or an existing directory that all nodes share."
      />
      {location.startsWith("s3:") && (
        <TextField
          label="S3 credentials"
          name="credentials"
          rows={3}
          placeholder={"AWS_ACCESS_KEY_ID=…\nAWS_SECRET_ACCESS_KEY=…"}
          hint="If empty, the nodes use the stored credentials or their instance role."
        />
      )}
      <InputField
        label="Schedule"
        name="schedule"
        required
        defaultValue={policy?.schedule ?? "0 3 * * *"}
        hint="A cron expression. 0 3 * * * is every day at 03:00."
      />
      <InputField label="Time zone" name="zone" required defaultValue={policy?.timeZone || "UTC"} />
      <InputField
        label="Backups to keep"
        value={keep}
        onInput={(event) => setKeep(event.currentTarget.value)}
        placeholder={before.keep ?? "last=3, daily=7, weekly=4, monthly=6"}
        hint={`Counts for ${RULES.join(", ")}; or "all".`}
      />
      {location !== before.location && (
        <InputField
          label="Recovery key"
          name="key"
          type="password"
          hint="Only for a repository that already has backups."
        />
      )}
      {policy && (
        <Checkbox
          label="Replace the recovery key"
          checked={rotateKey}
          onChange={(event) => setRotateKey(event.currentTarget.checked)}
        />
      )}
      {rotateKey && (
        <Notice tone="warning">
          The present key will open no later backup. Keep it until the next backup is complete.
        </Notice>
      )}
      {![before.keep, "", "all"].includes(keep) && (
        <Notice tone="warning">
          The next backup permanently deletes the backups that these rules do not keep.
        </Notice>
      )}
      {policy && location !== before.location && (
        <Notice tone="warning">
          Earlier backups stay in {before.location}, and are no longer listed here.
        </Notice>
      )}
    </FormDialog>
  );
}

function KeyDialog({ recoveryKey, warnings }: { recoveryKey: string; warnings: string[] }) {
  const title = recoveryKey ? "Recovery key" : "The policy is saved";
  return (
    <ResultDialog title={title} actions={recoveryKey && <CopyButton text={recoveryKey} />}>
      {recoveryKey && (
        <>
          <p>Store this key outside the cluster. No backup can be read without it.</p>
          <pre class="code-block">{recoveryKey}</pre>
        </>
      )}
      <Notices tone="warning" messages={warnings} />
    </ResultDialog>
  );
}

export function ShowKeyDialog() {
  const show = async () => {
    const { key } = await api.backupPolicies.getBackupKey({});
    openDialog(<KeyDialog recoveryKey={key} warnings={[]} />);
    return "This access was recorded as an event";
  };
  return (
    <FormDialog title="Show the recovery key?" submitLabel="Show" onSubmit={show}>
      <p>The key decrypts every backup, including the cluster's secrets.</p>
    </FormDialog>
  );
}

export function RemovePolicyDialog() {
  const remove = async () => {
    await api.backupPolicies.removeBackupPolicy({});
    return "Removed the backup policy";
  };
  return (
    <FormDialog
      title="Remove the backup policy?"
      submitLabel="Remove"
      destructive
      onSubmit={remove}
    >
      <p>
        The scheduled backups stop, except for volumes that have their own repository. The existing
        backups can still be restored, and the recovery key remains.
      </p>
    </FormDialog>
  );
}
