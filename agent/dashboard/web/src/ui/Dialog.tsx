import type { CallOptions } from "@connectrpc/connect";
import { signal } from "@preact/signals";
import type { ComponentChildren, JSX } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { useLocation } from "wouter-preact";
import { errorMessage } from "@/api/errors";
import { useAction } from "@/api/hooks";
import { attend } from "@/api/turns";
import type { Finding } from "@/model/consent";
import { capitalize } from "@/model/format";
import { Button, type ButtonStyle } from "./Button";
import { useConsent } from "./consent";
import { Notice } from "./states";
import { showToast } from "./Toasts";

const activeDialog = signal<ComponentChildren>(null);

/** Shows a dialog. It stays open even if a live update removes the button that opened it. */
export function openDialog(dialog: ComponentChildren) {
  activeDialog.value = dialog;
}

export function closeDialog() {
  activeDialog.value = null;
}

/** Renders the open dialog, and closes it on navigation and logout. */
export function DialogHost() {
  const [path] = useLocation();
  useLayoutEffect(() => closeDialog, [path]);
  return activeDialog.value;
}

interface DialogProps {
  label: string;
  variant?: "search" | "wide";
  children: ComponentChildren;
}

/** A modal dialog. The browser traps the focus, and restores it when the dialog closes. */
export function Dialog({ label, variant, children }: DialogProps) {
  const element = useRef<HTMLDialogElement>(null);
  useLayoutEffect(() => {
    const dialog = element.current;
    dialog?.showModal();
    return () => dialog?.close();
  }, []);
  return (
    <dialog ref={element} aria-label={label} data-variant={variant} onCancel={closeDialog}>
      {children}
    </dialog>
  );
}

export function DialogButton({
  dialog,
  ...props
}: ButtonStyle & { dialog: ComponentChildren; children: ComponentChildren }) {
  return <Button aria-haspopup="dialog" onClick={() => openDialog(dialog)} {...props} />;
}

/**
 * Performs the action with the named fields. Returns a confirmation, or the dialog to show next.
 * A call that can have consequences must use `consent` as its options.
 */
export type SubmitHandler = (
  field: (name: string) => string,
  consent: CallOptions,
) => Promise<string | JSX.Element>;

interface FormDialogProps {
  title: string;
  submitLabel: string;
  dismissLabel?: string;
  destructive?: boolean;
  disabled?: boolean;
  wide?: boolean;
  /** The consequences that a plan has found. A refusal of the action adds others. */
  consequences?: Finding[];
  onSubmit: SubmitHandler;
  children: ComponentChildren;
}

/**
 * A dialog that confirms an action, and asks for consent to its consequences. If the action fails,
 * the dialog keeps the input and shows the error. The action waits for other operations only while
 * the dialog is open.
 */
export function FormDialog({
  title,
  submitLabel,
  dismissLabel = "Cancel",
  destructive,
  disabled,
  wide,
  consequences = [],
  onSubmit,
  children,
}: FormDialogProps) {
  const { busy, error, remedies, run } = useAction();
  const consent = useConsent(consequences);
  const [wait, setWait] = useState("");
  const submit = (event: JSX.TargetedSubmitEvent<HTMLFormElement>) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget);
    const dialog = activeDialog.peek();
    const isOpen = () => activeDialog.peek() === dialog;
    const action = () => onSubmit((name) => String(form.get(name) ?? ""), consent.options);
    run(async () => {
      try {
        const result = await attend({ onWait: setWait, isPresent: isOpen }, action);
        if (typeof result === "string") showToast(result);
        else if (isOpen()) openDialog(result);
      } catch (failure) {
        if (isOpen() && consent.askAbout(failure)) return;
        if (isOpen()) throw failure;
        showToast(`${submitLabel} failed: ${errorMessage(failure)}`);
      }
      if (isOpen()) closeDialog();
    });
  };
  const closeLabel = wait ? "Stop waiting" : "Close";

  return (
    <Dialog label={title} variant={wide ? "wide" : undefined}>
      <form class="dialog-body" onSubmit={submit} onChange={consent.onChange}>
        <h2>{title}</h2>
        {children}
        {consent.fields}
        {wait && <Notice tone="busy">{capitalize(wait)}</Notice>}
        {error && (
          <Notice tone="bad" remedies={remedies}>
            {error}
          </Notice>
        )}
        <footer>
          <Button onClick={closeDialog}>{busy ? closeLabel : dismissLabel}</Button>
          <Button
            type="submit"
            variant={destructive || consent.isAsked ? "danger" : "primary"}
            busy={busy}
            disabled={disabled || consent.isMissing}
          >
            {submitLabel}
          </Button>
        </footer>
      </form>
    </Dialog>
  );
}
