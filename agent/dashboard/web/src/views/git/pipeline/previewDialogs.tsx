// Sets up and removes the previews of branches.

import { useState } from "preact/hooks";
import { navigate } from "wouter-preact/use-browser-location";
import { api } from "@/api/client";
import type { GitPreviewSettings, GitSource } from "@/generated";
import { parseHost, splitList } from "@/model/git";
import { nameOf } from "@/model/objects";
import { paths } from "@/model/paths";
import { cluster, isPreview } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField, TextField } from "@/ui/fields";
import { Notice } from "@/ui/states";
import { withWarnings } from "../warnings";

export function PreviewSettingsDialog({ source }: { source: GitSource }) {
  const { stack, previews } = source;
  const { settings, variables = [] } = previews ?? {};
  const [isTurnedOff, setTurnedOff] = useState(false);
  const [data, setData] = useState(settings?.data ?? "");
  const inheritable = inheritableValues(data, settings);

  const save: SubmitHandler = async (field, consent) => {
    const branches = splitList(field("branches"));
    // An empty list would remove all previews.
    if (branches.length === 0) throw new Error("Enter a branch pattern, such as feature/*.");
    const { values } = await api.projects.parseVariables({ text: field("variables") });
    const request = {
      stack,
      previews: {
        branches,
        domain: parseHost(field("domain")),
        data,
        inherit: inheritable.filter((name) => field(`inherit:${name}`)),
        limit: Number(field("limit")),
        outbound: Boolean(field("outbound")),
      },
      setPreviewVariables: values,
      removePreviewVariables: variables.filter((name) => field(`remove:${name}`)),
    };
    const response = await api.gitSources.setGitSource(request, consent);
    return withWarnings("Saved the preview settings", response);
  };
  const turnOff: SubmitHandler = async (_, consent) => {
    const response = await api.gitSources.setGitSource({ stack, previews: {} }, consent);
    return withWarnings(`Turned off the previews of ${stack}`, response);
  };

  return (
    <FormDialog
      wide
      title={`Previews of ${stack}`}
      submitLabel={isTurnedOff ? "Turn off" : "Save"}
      destructive={isTurnedOff}
      onSubmit={isTurnedOff ? turnOff : save}
    >
      {isTurnedOff ? (
        <Notice tone="bad">This removes all previews of this stack, with their volumes.</Notice>
      ) : (
        <>
          <div class="git-fields">
            <BranchFields settings={settings} />
            <DataField stack={stack} value={data} onChange={setData} />
          </div>
          {inheritable.map((name) => (
            <Checkbox
              key={`${data}/${name}`}
              label={`Give previews ${name} of ${data}`}
              name={`inherit:${name}`}
              defaultChecked={data === settings?.data && settings.inherit.includes(name)}
            />
          ))}
          <Checkbox
            label="Allow outbound connections"
            name="outbound"
            defaultChecked={settings?.outbound}
          />
          <VariableFields stack={stack} stored={variables} />
        </>
      )}
      {previews && (
        <Checkbox
          label="Turn previews off"
          checked={isTurnedOff}
          onChange={() => setTurnedOff(!isTurnedOff)}
        />
      )}
    </FormDialog>
  );
}

/** Returns the variables and secret files of the stack `data`, with those that are inherited now. */
function inheritableValues(data: string, settings?: GitPreviewSettings): string[] {
  const { variables = [], secretFiles = [] } = cluster.gitSources.named(data) ?? {};
  const inherited = data === settings?.data ? settings.inherit : [];
  return [...new Set([...variables, ...secretFiles, ...inherited])];
}

function BranchFields({ settings }: { settings?: GitPreviewSettings }) {
  return (
    <>
      <InputField
        label="Branches"
        name="branches"
        required
        placeholder="feature/*"
        hint="Separate patterns with commas. A branch gets its preview at its next push."
        defaultValue={settings?.branches.join(", ")}
      />
      <InputField
        label="Preview domain"
        name="domain"
        required
        placeholder="preview.example.com"
        hint="Each preview gets a host name below it, so it needs a wildcard DNS record."
        defaultValue={settings?.domain}
      />
      <InputField
        label="Maximum number of previews"
        name="limit"
        type="number"
        min={1}
        max={50}
        placeholder="3"
        defaultValue={settings?.limit || undefined}
      />
    </>
  );
}

interface DataProps {
  stack: string;
  value: string;
  onChange: (data: string) => void;
}

function DataField({ stack, value, onChange }: DataProps) {
  const isFollowed = cluster.gitSources.list.some(({ follow }) => follow?.stack === stack);
  const others = cluster.stacks.list
    .map(nameOf)
    .filter((name) => (name !== stack || isFollowed) && !isPreview(name));
  return (
    <SelectField
      label="Data"
      hint={value ? "Everyone who can push a branch can read this data." : undefined}
      value={value}
      onChange={(event) => onChange(event.currentTarget.value)}
    >
      <option value="">Empty volumes</option>
      {[...new Set([...others, value])].filter(Boolean).map((name) => (
        <option key={name} value={name}>
          A copy from {name}
        </option>
      ))}
    </SelectField>
  );
}

function VariableFields({ stack, stored }: { stack: string; stored: string[] }) {
  return (
    <>
      <TextField
        label="Variables for previews"
        name="variables"
        rows={3}
        placeholder="SITE_URL=${SHOAL_PREVIEW_URL}"
        hint={`NAME=VALUE lines as in .env. Stored variables keep their values. Previews get none of the variables of ${stack}.`}
      />
      {stored.map((name) => (
        <Checkbox key={name} label={`Remove the stored variable ${name}`} name={`remove:${name}`} />
      ))}
    </>
  );
}

export function RemovePreviewDialog({ stack }: { stack: string }) {
  const [preview] = useState(() => cluster.gitSources.named(stack)?.preview);
  const remove: SubmitHandler = async (_, consent) => {
    const { warnings } = await api.control.removeStack({ stack }, consent);
    const isOnItsPage = `${location.pathname}/`.startsWith(`${paths.stack(stack)}/`);
    if (isOnItsPage) navigate(preview ? paths.git(preview.parent) : "/stacks");
    return [`Removing ${stack}`, ...warnings].join("\n");
  };
  return (
    <FormDialog title="Remove this preview?" submitLabel="Remove" destructive onSubmit={remove}>
      <p>
        This deletes {stack} with its volumes and images. The branch <bdi>{preview?.branch}</bdi>{" "}
        gets a new preview at its next push.
      </p>
    </FormDialog>
  );
}
