import { useState } from "preact/hooks";
import { api } from "@/api/client";
import { useAction, useQuery } from "@/api/hooks";
import { fingerprint } from "@/model/git";
import { Button } from "@/ui/Button";
import { Checkbox } from "@/ui/fields";
import { Notices } from "@/ui/states";

/** The form field "hostKeys". It has the `pinned` keys, or scanned keys that the user confirms. */
export function HostKeyField({
  stack,
  url,
  pinned,
}: {
  stack: string;
  url: string;
  pinned: string[];
}) {
  const [scanned, setScanned] = useState<string[]>();
  const { busy, error, run } = useAction();
  const keys = scanned ?? pinned;
  const value = keys.join("\n");
  const { data } = useQuery(() => Promise.all(keys.map(fingerprint)), [value]);
  const scan = async () =>
    setScanned((await api.gitSources.scanGitHostKeys({ stack, url })).hostKeys);
  return (
    <>
      <div class="row">
        <Button busy={busy} onClick={() => run(scan)}>
          Fetch host keys
        </Button>
      </div>
      <Notices tone="bad" messages={[error]} />
      {value && <pre class="code-block">{data?.join("\n")}</pre>}
      {scanned ? (
        <Checkbox
          key={value}
          required
          name="hostKeys"
          value={value}
          label="These fingerprints match the ones that the server's operator publishes"
        />
      ) : (
        <input type="hidden" name="hostKeys" value={value} />
      )}
    </>
  );
}
