import { useState } from "preact/hooks";
import { api } from "@/api/client";
import type { GitSource } from "@/generated";
import { splitList } from "@/model/git";
import { cluster } from "@/state/cluster";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { Checkbox, InputField, SelectField } from "@/ui/fields";
import { Notice } from "@/ui/states";
import { Reference } from "../summary";
import { withWarnings } from "../warnings";

/** Makes a source follow another stack, or returns it to its own branch or tag. */
export function FollowDialog({ source }: { source: GitSource }) {
  const { stack, spec, follow, generation } = source;
  const candidates = cluster.gitSources.list
    .filter((other) => other.id !== source.id && !other.preview && other.spec?.url === spec?.url)
    .map((other) => other.stack);
  const choices = [...new Set([...(follow ? [follow.stack] : []), ...candidates])];
  const [followed, setFollowed] = useState(choices[0] ?? "");

  const save: SubmitHandler = async (field, consent) => {
    const requireApproval = Boolean(field("requireApproval"));
    const keepsSpec = !spec || spec.requireApproval === requireApproval;
    const request = {
      stack,
      expectedGeneration: keepsSpec ? undefined : generation,
      spec: keepsSpec ? undefined : { ...spec, requireApproval },
      follow: { stack: followed, rebuild: splitList(field("rebuild")) },
    };
    const response = await api.gitSources.setGitSource(request, consent);
    return withWarnings(`${stack} follows ${followed || "its own branch or tag"}`, response);
  };
  return (
    <FormDialog
      title={`Choose what ${stack} follows`}
      submitLabel="Save"
      disabled={!follow && !followed}
      onSubmit={save}
    >
      {choices.length === 0 && (
        <Notice tone="neutral">
          No other stack deploys this repository. Add an environment first.
        </Notice>
      )}
      <SelectField
        label="Stack to follow"
        value={followed}
        onChange={(event) => setFollowed(event.currentTarget.value)}
      >
        {choices.map((name) => (
          <option key={name}>{name}</option>
        ))}
        <option value="">None</option>
      </SelectField>
      {followed ? (
        <>
          <p>
            {stack} deploys the commits that {followed} has deployed, with the same images. It keeps
            its own variables, secrets and data.
          </p>
          <InputField
            label="Services to rebuild"
            name="rebuild"
            hint="Only those whose builds differ, separated by commas. They do not run the tested image."
            defaultValue={follow?.rebuild.join(", ")}
          />
        </>
      ) : (
        <p>
          {stack} builds and deploys its own branch or tag: <Reference source={source} />
        </p>
      )}
      <Checkbox
        label="Wait for approval before every change"
        name="requireApproval"
        defaultChecked={spec?.requireApproval || !follow}
      />
    </FormDialog>
  );
}
