import type { ComponentChildren } from "preact";
import { Button } from "./Button";
import { closeDialog, Dialog } from "./Dialog";

interface Props {
  title: string;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

/** A dialog that shows information and has nothing to confirm. */
export function ResultDialog({ title, actions, children }: Props) {
  return (
    <Dialog label={title} variant="wide">
      <div class="dialog-body">
        <h2>{title}</h2>
        {children}
        <footer>
          <Button onClick={closeDialog}>Close</Button>
          {actions}
        </footer>
      </div>
    </Dialog>
  );
}
