// The compose file that a Git source stores, and merges over those of the repository.

import { PencilIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { GitSource } from "@/generated";
import { Card } from "@/ui/Card";
import { DialogButton, FormDialog } from "@/ui/Dialog";
import { TextField } from "@/ui/fields";
import { Loaded } from "@/ui/states";
import { SYNC_EFFECT } from "./StoredValues";

/**
 * Returns the generation that a request must expect to replace the override file `base`.
 * Fails if someone else has changed the file.
 */
export async function generationWith(stack: string, base: string) {
  const { source, overrideFile } = await api.gitSources.getGitSource({ stack });
  if (overrideFile !== base)
    throw new Error("The override file has changed since you started. Make your change again.");
  return source?.generation;
}

export function OverrideFile({ source: { stack, generation } }: { source: GitSource }) {
  const query = useQuery((options) => api.gitSources.getGitSource({ stack }, options), [stack], {
    version: generation,
  });
  const actions = query.data && (
    <DialogButton
      icon={PencilIcon}
      dialog={<OverrideDialog stack={stack} base={query.data.overrideFile} />}
    >
      Edit override file
    </DialogButton>
  );
  return (
    <Card title="Override file" padded actions={actions}>
      <Loaded query={query}>
        {({ overrideFile }) =>
          overrideFile ? (
            <pre class="code-block">{overrideFile}</pre>
          ) : (
            <p class="muted">Change the repository's compose files here, without a commit.</p>
          )
        }
      </Loaded>
    </Card>
  );
}

function OverrideDialog({ stack, base }: { stack: string; base: string }) {
  const [text, setText] = useState(base);
  const save = async () => {
    const expectedGeneration = await generationWith(stack, base);
    const overrideFile = text.trim() ? text : "";
    await api.gitSources.setGitSource({ stack, overrideFile, expectedGeneration });
    return overrideFile ? "Saved the override file" : "Removed the override file";
  };
  return (
    <FormDialog wide title={`Override file of ${stack}`} submitLabel="Save" onSubmit={save}>
      <TextField
        label="Compose file"
        rows={14}
        hint="Merged over the repository's compose files. Leave empty to remove it."
        value={text}
        onInput={(event) => setText(event.currentTarget.value)}
      />
      <p>{SYNC_EFFECT}</p>
    </FormDialog>
  );
}
