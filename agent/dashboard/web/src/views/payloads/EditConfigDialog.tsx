import { Code, ConnectError } from "@connectrpc/connect";
import { useRef } from "preact/hooks";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import { withLineEndingsOf } from "@/model/lineEndings";
import { findFile, withFile } from "@/model/source/files";
import { canEdit } from "@/state/user";
import { FormDialog, type SubmitHandler } from "@/ui/Dialog";
import { TextField } from "@/ui/fields";
import { Loaded, Notice } from "@/ui/states";
import { activeGitSource } from "@/views/deploy/draft";
import { useReviewEdit } from "@/views/source/review";
import { RestartNotice } from "./dialogs";

async function readConfig(name: string): Promise<string> {
  const { config } = await api.configs.getConfig({ config: name });
  try {
    return new TextDecoder("utf-8", { fatal: true, ignoreBOM: true }).decode(config?.payload?.data);
  } catch {
    throw new ConnectError(
      "This config is not text. Change it with ctl config update.",
      Code.FailedPrecondition,
    );
  }
}

/** Returns the file in the stack's stored source that supplies a config, if a form can edit it. */
async function sourceFile(stack: string, name: string): Promise<string | undefined> {
  if (!stack || !canEdit(stack) || activeGitSource(stack)) return undefined;
  const [{ source }, { project }] = await Promise.all([
    api.stacks.getDeployState({ stack }),
    api.stacks.getStackRevision({ stack }),
  ]);
  return project && findFile(project, source?.payloadFiles[`config/${name}`])?.path;
}

interface Props {
  name: string;
  /** The stack that owns the config, or an empty string. */
  stack: string;
  services: string[];
}

/** Edits a config. That of a stack changes in its source, so that the next deploy keeps the edit. */
export function EditConfigDialog({ name, stack, services }: Props) {
  const reviewEdit = useReviewEdit();
  // A reload must not replace the text that the edit started from.
  const opened = useRef<{ text: string; path?: string }>();
  const query = useQuery(async () => {
    opened.current ??= { text: await readConfig(name), path: await sourceFile(stack, name) };
    return opened.current;
  }, [name]);
  const { text = "", path } = query.data ?? {};

  const submit: SubmitHandler = async (field) => {
    const edited = withLineEndingsOf(text, field("value"));
    if (edited === text) return `${name} is unchanged`;
    if ((await readConfig(name)) !== text)
      throw new Error(
        `${name} has changed since you opened it. Copy your edit, and open it again.`,
      );
    if (path)
      return reviewEdit(stack, (project) => withFile(project, path, edited), {
        edits: [name, ...services],
      });

    await api.configs.updateConfig({ config: name, data: new TextEncoder().encode(edited) });
    return `Updated ${name}`;
  };
  return (
    <FormDialog
      title={`Update ${name}`}
      submitLabel={path ? "Review" : "Update"}
      wide
      disabled={!query.data}
      onSubmit={submit}
    >
      <Loaded query={query}>
        {() => (
          <>
            <TextField
              label="Value"
              name="value"
              required
              rows={14}
              defaultValue={text}
              hint={path && `This changes ${path} in the source of ${stack}.`}
            />
            {stack && !path && (
              <Notice tone="warning">
                {`The next deploy of ${stack} undoes this edit, unless you also make it in the stack's source.`}
              </Notice>
            )}
          </>
        )}
      </Loaded>
      <RestartNotice services={services} />
    </FormDialog>
  );
}
