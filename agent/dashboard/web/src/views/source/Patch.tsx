import type { ComposeProject } from "@/generated";
import { formatPatch } from "@/model/source/patch";

const MAX_LINES = 1000;
const TONES: Record<string, string> = { "+": "good", "-": "bad" };

/** Shows the changed files of a project on request, as they may have passwords. */
export function SourceChange({ from, to }: { from: ComposeProject; to: ComposeProject }) {
  const patch = formatPatch(from, to);
  if (!patch) return null;
  return (
    <details>
      <summary>Show the change to the source</summary>
      <Patch text={patch} />
    </details>
  );
}

/** Shows a unified diff, with each file's name in place of its header. */
export function Patch({ text }: { text: string }) {
  const lines = text
    .replace(/^diff --git .* b\/(.*)\n(.* file mode .*\n)?(--- .*\n\+\+\+ .*\n)?/gm, "$1\n")
    .trimEnd()
    .split("\n");
  return (
    <div class="diff">
      {[...lines.slice(0, MAX_LINES).entries()].map(([number, line]) => (
        <pre key={number} data-tone={TONES[line.charAt(0)]}>
          {line}
        </pre>
      ))}
      {lines.length > MAX_LINES && <pre>{lines.length - MAX_LINES} more lines</pre>}
    </div>
  );
}
