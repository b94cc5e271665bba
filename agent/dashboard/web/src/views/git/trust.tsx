import { useState } from "preact/hooks";
import { errorInfo } from "@/api/errors";
import { ErrorReason } from "@/generated";
import { Checkbox } from "@/ui/fields";
import { Notice } from "@/ui/states";

/**
 * Asks whether new grants may apply to what deployers have left in `stack`. The `question` appears
 * once `onError` has seen such a refusal, and `trustEdits` is its answer.
 */
export function useTrust(stack: string) {
  const [asked, setAsked] = useState<{ stack: string; deployers: string; isTrusted: boolean }>();
  const current = asked?.stack === stack ? asked : undefined;

  const onError = (error: unknown): never => {
    const { reason, name = "" } = errorInfo(error);
    if (reason !== ErrorReason.UNTRUSTED_EDITS) throw error;
    setAsked({ stack, deployers: name, isTrusted: false });
    throw new Error("The new grants need your confirmation that you trust these deployers.");
  };

  const question = current && (
    <Notice tone="warning" title="Deployers could use the new grants">
      <p>
        {current.deployers} may have left files, secrets, images, processes or source settings in
        this stack. Commits would use them with the new access.
      </p>
      <Checkbox
        label="I trust these deployers, or have reviewed the stack"
        checked={current.isTrusted}
        onChange={() => setAsked({ ...current, isTrusted: !current.isTrusted })}
      />
    </Notice>
  );
  return { trustEdits: Boolean(current?.isTrusted), onError, question };
}
