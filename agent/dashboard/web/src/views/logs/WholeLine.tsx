import { useEffect, useMemo, useRef } from "preact/hooks";
import { findMatch } from "@/model/logSearch";
import { Button } from "@/ui/Button";
import { closeDialog, Dialog } from "@/ui/Dialog";

/**
 * Shows a line that the list shortens, scrolled to the match of `pattern`. The list cannot look for
 * that match in each line, because a browser's regular expressions can take exponential time.
 */
export function WholeLine({ text, pattern }: { text: string; pattern: string }) {
  const [start, end] = useMemo(() => findMatch(text, pattern) ?? [0, 0], [text, pattern]);
  const mark = useRef<HTMLElement>(null);
  useEffect(() => mark.current?.scrollIntoView({ block: "center" }), []);
  return (
    <Dialog label="Whole line" variant="wide">
      <div class="dialog-body">
        <h2>Whole line</h2>
        <pre class="code-block">
          {text.slice(0, start)}
          {end > start && <mark ref={mark}>{text.slice(start, end)}</mark>}
          {text.slice(end)}
        </pre>
        <footer>
          <Button onClick={closeDialog}>Close</Button>
        </footer>
      </div>
    </Dialog>
  );
}
