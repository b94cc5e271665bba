import { FileCodeIcon } from "lucide-preact";
import { api } from "@/api/client";
import { useQuery } from "@/api/hooks";
import type { Stack } from "@/generated";
import { nameOf } from "@/model/objects";
import { fileText, isText } from "@/model/source/files";
import { CopyButton } from "@/ui/Button";
import { Card } from "@/ui/Card";
import { useUrlState } from "@/ui/fields";
import { Empty, Loaded } from "@/ui/states";
import { LazyEditor } from "@/views/deploy/ProjectEditor";

export function StackSourceView({ stack }: { stack: Stack }) {
  const name = nameOf(stack);
  const [revision] = useUrlState("revision", String(stack.revision));
  const query = useQuery(
    (options) => api.stacks.getStackRevision({ stack: name, revision: BigInt(revision) }, options),
    [name, revision],
  );
  const missing = (
    <Card>
      <Empty icon={FileCodeIcon} title="This revision has no stored source">
        It was not deployed from compose files, or the files were too large to keep.
      </Empty>
    </Card>
  );
  return (
    <Loaded query={query}>
      {({ project }) =>
        project ? (
          <>
            <p class="muted">
              To download the current project with its variables, run{" "}
              <code>ctl stack export {name} DIR</code>.
            </p>
            {project.files.map((file) => (
              <Card
                key={`${revision}/${file.path}`}
                title={file.path}
                actions={
                  <span class="row muted">
                    Revision {revision}
                    {isText(file) && <CopyButton text={fileText(file)} />}
                  </span>
                }
              >
                {isText(file) ? (
                  <LazyEditor label={file.path} text={fileText(file)} />
                ) : (
                  <p class="footnote">This is a binary file.</p>
                )}
              </Card>
            ))}
          </>
        ) : (
          missing
        )
      }
    </Loaded>
  );
}
