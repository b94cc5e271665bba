// The form fields for the statuses that a Git source posts on its commits. Only admins may set them.

import { useState } from "preact/hooks";
import { type GitForge, GitForgeKind } from "@/generated";
import { Checkbox, InputField, SelectField } from "@/ui/fields";

export const FORGES = [
  { kind: GitForgeKind.GITEA, name: "Gitea or Forgejo", pattern: /gitea|forgejo|codeberg/ },
  { kind: GitForgeKind.GITHUB, name: "GitHub", pattern: /github/ },
  { kind: GitForgeKind.GITLAB, name: "GitLab", pattern: /gitlab/ },
];

/** Reads the values of `ForgeFields`. Returns nothing if the settings stay as they are. */
export function readForge(field: (name: string) => string) {
  const token = field("statusToken").trim();
  if (!token) return field("stopStatuses") ? { token } : undefined;
  return { token, kind: Number(field("forgeKind")), apiUrl: field("forgeUrl").trim() };
}

export function ForgeFields({ url, forge }: { url: string; forge?: GitForge }) {
  const [hasToken, setHasToken] = useState(false);
  const [chosen, choose] = useState<string>();
  const server = url.replace(/^\w+:\/\//, "").replace(/[:/].*/, "");
  const likely = forge?.kind ?? FORGES.find(({ pattern }) => pattern.test(server))?.kind;
  return (
    <>
      <InputField
        label="Status token"
        name="statusToken"
        type="password"
        autocomplete="new-password"
        hint={
          forge
            ? "Leave empty to keep the stored token and its server."
            : "Optional. Shows the result on each commit, and needs write access to its statuses."
        }
        onInput={(event) => setHasToken(Boolean(event.currentTarget.value.trim()))}
      />
      {hasToken && (
        <div class="git-fields">
          <SelectField
            label="Git server"
            name="forgeKind"
            required
            value={chosen ?? String(likely ?? "")}
            onChange={(event) => choose(event.currentTarget.value)}
          >
            <option value="">Choose…</option>
            {FORGES.map(({ kind, name }) => (
              <option key={kind} value={kind}>
                {name}
              </option>
            ))}
          </SelectField>
          <InputField
            label="API URL"
            name="forgeUrl"
            placeholder={forge?.apiUrl ?? "That of the repository's server"}
            hint="Needed for an SSH URL of your own server, such as https://git.example.com/api/v1."
          />
        </div>
      )}
      {forge && !hasToken && <Checkbox label="Stop posting commit statuses" name="stopStatuses" />}
    </>
  );
}
