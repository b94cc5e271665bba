import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { type GitSource, SecretChoice } from "@/generated";
import { splitList } from "@/model/git";
import { Button, CopyButton } from "@/ui/Button";
import { closeDialog, Dialog, DialogButton, FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { InputField, SelectField } from "@/ui/fields";
import { Loaded } from "@/ui/states";

export function SyncDialog({ source: { stack, suspension } }: { source: GitSource }) {
  const verb = suspension ? "Resume" : "Sync";
  const sync: SubmitHandler = async (field) => {
    const files = { keep: splitList(field("keep")), overwrite: splitList(field("overwrite")) };
    const choices = { secrets: Number(field("secrets")), files };
    await api.gitSources.syncGitSource({ stack, resume: Boolean(suspension), choices });
    return `Syncing ${stack}`;
  };
  return (
    <FormDialog title={`${verb} ${stack}?`} submitLabel={verb} onSubmit={sync}>
      <p>
        This deploys the newest commit, even if it has failed or was rolled back. It undoes manual
        changes to the stack's services.
      </p>
      <details class="git-settings">
        <summary>Secrets and files that were changed in the cluster</summary>
        <div class="git-fields">
          <SelectField label="Secrets that were rotated by hand" name="secrets">
            <option value={SecretChoice.UNSPECIFIED}>Wait for approval on a conflict</option>
            <option value={SecretChoice.KEEP}>Keep</option>
            <option value={SecretChoice.REPLACE}>Replace</option>
          </SelectField>
          <InputField label="Files to keep" name="keep" hint="Separate paths with commas." />
          <InputField label="Files to overwrite" name="overwrite" />
        </div>
      </details>
    </FormDialog>
  );
}

export function SuspendDialog({ stack }: { stack: string }) {
  const suspend = async () => {
    await api.gitSources.suspendGitSource({ stack });
    return `Suspended syncing of ${stack}`;
  };
  return (
    <FormDialog title="Suspend syncing?" submitLabel="Suspend" onSubmit={suspend}>
      <p>The stack keeps running. New commits are not deployed until you resume.</p>
    </FormDialog>
  );
}

export function DisconnectDialog({ source: { stack } }: { source: GitSource }) {
  const remove: SubmitHandler = async (_, consent) => {
    await api.gitSources.removeGitSource({ stack }, consent);
    return `Disconnected ${stack} from Git`;
  };
  return (
    <FormDialog
      title={`Disconnect ${stack} from Git?`}
      submitLabel="Disconnect"
      destructive
      onSubmit={remove}
    >
      <p>
        The stack keeps running. The source is deleted with its credentials, variables, secret
        files, domains and override file.
      </p>
    </FormDialog>
  );
}

export function CopyField({ label, text }: { label: string; text: string }) {
  return (
    <div class="git-copy">
      <InputField label={label} readOnly value={text} />
      <CopyButton text={text} />
    </div>
  );
}

export function WebhookDialog({ stack }: { stack: string }) {
  const query = useQuery(
    (options) =>
      Promise.all([
        api.gitSources.getGitSource({ stack }, options),
        api.ingress.getIngress({}, options),
      ]),
    [stack],
  );
  // `ctl dashboard` serves plain HTTP on loopback, and receives no webhooks.
  const origin = location.protocol === "https:" ? location.origin : "https://MANAGER:PORT";
  return (
    <Dialog label="Webhook" variant="wide">
      <div class="dialog-body">
        <h2>Webhook</h2>
        <p>
          To deploy right after a push, add this webhook in GitHub, GitLab or Gitea. The Git server
          must reach the cluster's domain, or the API port of a manager.
        </p>
        <Loaded query={query}>
          {([{ webhookSecret }, { publicUrl }]) => (
            <>
              <CopyField label="URL" text={`${publicUrl || origin}/hooks/git/${stack}`} />
              <CopyField label="Secret" text={webhookSecret} />
            </>
          )}
        </Loaded>
        <footer>
          <DialogButton dialog={<ReplaceSecretDialog stack={stack} />}>Replace secret</DialogButton>
          <Button variant="primary" onClick={closeDialog}>
            Done
          </Button>
        </footer>
      </div>
    </Dialog>
  );
}

function ReplaceSecretDialog({ stack }: { stack: string }) {
  const replace = async () => {
    await api.gitSources.setGitSource({ stack, rotateWebhookSecret: true });
    return <WebhookDialog stack={stack} />;
  };
  return (
    <FormDialog title="Replace the webhook secret?" submitLabel="Replace" onSubmit={replace}>
      <p>Webhooks are refused until you enter the new secret on the Git server.</p>
    </FormDialog>
  );
}
