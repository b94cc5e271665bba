import { create } from "@bufbuild/protobuf";
import { type Duration, durationFromMs, durationMs } from "@bufbuild/protobuf/wkt";
import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import { GitBuildNodesSchema, type GitSource, GitSourceSpecSchema } from "@/generated";
import { splitList, sshServer } from "@/model/git";
import { paths } from "@/model/paths";
import { isAdmin } from "@/state/user";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField, TextField } from "@/ui/fields";
import { DomainFields, readDomains } from "./Domains";
import { ForgeFields, readForge } from "./ForgeFields";
import { HostKeyField } from "./HostKeyField";
import { NewStackField } from "./NewStackField";
import { readVariables, VariablesField } from "./StoredValues";
import { useTrust } from "./trust";
import { withInlineWarnings } from "./warnings";

const MEBIBYTE = 2 ** 20;

const parseSeconds = (text: string) => (text ? durationFromMs(Number(text) * 1000) : undefined);

function SecondsField({
  value,
  ...props
}: {
  label: string;
  name: string;
  hint?: string;
  placeholder: string;
  value?: Duration;
}) {
  const seconds = value && durationMs(value) / 1000;
  return <InputField type="number" min={0} step="any" defaultValue={seconds} {...props} />;
}

/** Creates a Git source, or changes the settings of `source`. */
export function SourceDialog({ source }: { source?: GitSource }) {
  const spec = source?.spec ?? create(GitSourceSpecSchema);
  const grants = source?.grants ?? [];
  const [stack, setStack] = useState(source?.stack ?? "");
  const [url, setUrl] = useState(spec.url);
  const { trustEdits, onError, question } = useTrust(stack);
  const editsGrants = isAdmin() && Boolean(source);
  const server = sshServer(url);

  const save: SubmitHandler = async (field) => {
    if (server && !field("hostKeys")) throw new Error("Fetch and confirm the host keys first.");
    const wanted = editsGrants ? splitList(field("grants")) : grants;
    const fetchLimit = BigInt(Math.round(Number(field("fetchLimit")) * MEBIBYTE));
    const saved = api.gitSources.setGitSource({
      stack,
      expectedGeneration: source?.generation ?? 0n,
      spec: {
        ...spec,
        url,
        reference: field("reference").trim(),
        directory: field("directory").trim(),
        composeFiles: splitList(field("composeFiles")),
        envFiles: splitList(field("envFiles")),
        profiles: splitList(field("profiles")),
        username: field("username").trim(),
        caPem: field("caPem"),
        hostKeys: splitList(field("hostKeys")),
        pollInterval: parseSeconds(field("pollInterval")),
        timeout: parseSeconds(field("timeout")),
        monitor: parseSeconds(field("monitor")),
        prune: field("prune") ? field("prune") === "true" : undefined,
        requireApproval: Boolean(field("requireApproval")),
        fetchLimitBytes: isAdmin() ? fetchLimit : undefined,
        buildNodes: create(GitBuildNodesSchema, { constraints: splitList(field("buildNodes")) }),
      },
      token:
        field("token").trim() ||
        (source?.hasToken && (server || field("removeToken")) ? "" : undefined),
      rotateDeployKey: Boolean(field("rotateDeployKey")),
      ...(await readVariables(field)),
      addGrants: wanted.filter((grant) => !grants.includes(grant)),
      trustEdits,
      removeGrants: grants.filter((grant) => !wanted.includes(grant)),
      setDomains: readDomains(field),
      forge: readForge(field),
      sync: source ? undefined : { askForUnsetVariables: true },
    });
    const response = await saved.catch(onError);
    navigate(paths.git(stack));
    return withInlineWarnings(`Saved the Git source of ${stack}`, response);
  };

  return (
    <FormDialog
      wide
      title={source ? `Git source of ${stack}` : "Deploy from Git"}
      submitLabel={source ? "Save" : "Deploy"}
      onSubmit={save}
    >
      {!source && <NewStackField value={stack} onChange={setStack} />}
      <InputField
        label="Repository URL"
        required
        placeholder="https://git.example.com/acme/shop.git"
        hint="For an SSH URL, such as git@example.com:acme/shop.git, Shoal generates a deploy key."
        value={url}
        onInput={(event) => setUrl(event.currentTarget.value.trim())}
      />
      {server ? (
        <HostKeyField
          key={server}
          stack={stack}
          url={url}
          pinned={server === sshServer(spec.url) ? spec.hostKeys : []}
        />
      ) : (
        <InputField
          label="Access token"
          name="token"
          type="password"
          autocomplete="new-password"
          hint={
            source?.hasToken
              ? "Leave empty to keep the stored token."
              : "Only for a private repository. Read access is enough."
          }
        />
      )}
      <div class="git-fields">
        <InputField
          label="Branch or tag"
          name="reference"
          placeholder="The default branch"
          hint={
            source?.follow
              ? `Unused while the source follows ${source.follow.stack}.`
              : "Or a full commit ID."
          }
          defaultValue={spec.reference}
        />
        <InputField
          label="Directory"
          name="directory"
          placeholder="The repository's root"
          defaultValue={spec.directory}
        />
      </div>
      {!source && <DomainFields />}
      {!source && <VariablesField />}
      {isAdmin() && <ForgeFields url={url} forge={source?.forge} />}
      {editsGrants && (
        <InputField
          label="Grants"
          name="grants"
          placeholder="domain=shop.example.com, port=8080"
          hint="The repository has a deployer's limits. A sync lists the grants that its commit lacks."
          defaultValue={grants.join(", ")}
        />
      )}
      <Checkbox
        label="Wait for approval before every change"
        name="requireApproval"
        defaultChecked={spec.requireApproval}
      />
      <details class="git-settings">
        <summary>More settings</summary>
        <div class="git-fields">
          <InputField
            label="Compose files"
            name="composeFiles"
            placeholder="compose.yaml, compose.override.yaml"
            defaultValue={spec.composeFiles.join(", ")}
          />
          <InputField
            label="Env files in the repository"
            name="envFiles"
            placeholder=".env"
            defaultValue={spec.envFiles.join(", ")}
          />
          <InputField label="Profiles" name="profiles" defaultValue={spec.profiles.join(", ")} />
          <SelectField label="Services from other compose files" name="prune">
            <option value="">Remove after approval</option>
            <option value="true" selected={spec.prune === true}>
              Remove
            </option>
            <option value="false" selected={spec.prune === false}>
              Keep
            </option>
          </SelectField>
          <SecondsField
            label="Seconds between polls"
            name="pollInterval"
            placeholder="60"
            hint="0 turns polling off."
            value={spec.pollInterval}
          />
          <SecondsField
            label="Seconds until a rollout times out"
            name="timeout"
            placeholder="600"
            value={spec.timeout}
          />
          <SecondsField
            label="Seconds that tasks must stay up"
            name="monitor"
            placeholder="1"
            value={spec.monitor}
          />
          <InputField
            label="Build nodes"
            name="buildNodes"
            placeholder="node.labels.builder==true"
            hint="Placement constraints, separated by commas. Without any, the leader builds."
            defaultValue={spec.buildNodes?.constraints.join(", ")}
          />
          {isAdmin() && (
            <InputField
              label="Fetch limit in MiB"
              name="fetchLimit"
              type="number"
              min={1}
              step="any"
              placeholder="1024"
              hint="The size of a commit with its submodules and LFS files."
              defaultValue={
                spec.fetchLimitBytes ? Number(spec.fetchLimitBytes) / MEBIBYTE : undefined
              }
            />
          )}
          {!server && (
            <>
              <InputField
                label="User name for the token"
                name="username"
                defaultValue={spec.username}
              />
              <TextField label="Private CA (PEM)" name="caPem" rows={3} defaultValue={spec.caPem} />
              {source?.hasToken && <Checkbox label="Remove the stored token" name="removeToken" />}
            </>
          )}
          {server && source?.deployKey && (
            <Checkbox label="Replace the deploy key" name="rotateDeployKey" />
          )}
        </div>
      </details>
      {question}
    </FormDialog>
  );
}
