import { Button } from "@/ui/Button";
import { Notice } from "@/ui/states";
import type { Conflict } from "./draft";

/** Asks about the edits of a draft that collide with a later change of the stack. */
export function DraftConflict({ conflict: { names, resolve } }: { conflict: Conflict }) {
  return (
    <Notice tone="bad" title="The stack has changed since you started this draft">
      <p>Both have changed {names.join(", ")}. All other changes of both are kept.</p>
      <div class="row">
        <Button onClick={() => resolve("theirs")}>Use the stack's version</Button>
        <Button onClick={() => resolve("mine")}>Keep my version</Button>
      </div>
    </Notice>
  );
}
