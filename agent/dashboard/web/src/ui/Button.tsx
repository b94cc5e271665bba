import { CopyIcon, LoaderCircleIcon, type LucideIcon } from "lucide-preact";
import type { ComponentChildren, ComponentProps } from "preact";
import { Link } from "wouter-preact";
import { showToast } from "./Toasts";

export interface ButtonStyle {
  icon?: LucideIcon;
  variant?: "primary" | "danger" | "quiet";
}

type ButtonProps = ButtonStyle & Omit<ComponentProps<"button">, "icon"> & { busy?: boolean };

export function Button({ icon: Icon, variant, busy, onClick, children, ...props }: ButtonProps) {
  return (
    <button
      type="button"
      class="button"
      data-variant={variant}
      // A disabled button would lose the keyboard focus.
      aria-disabled={busy}
      onClick={busy ? (event) => event.preventDefault() : onClick}
      {...props}
    >
      {busy ? <LoaderCircleIcon class="spin" /> : Icon && <Icon />}
      {children}
    </button>
  );
}

export function IconButton({ label, ...props }: ButtonProps & { label: string }) {
  return <Button variant="quiet" aria-label={label} title={label} {...props} />;
}

export function LinkButton({
  icon: Icon,
  variant,
  href,
  children,
}: ButtonStyle & { href: string; children: ComponentChildren }) {
  return (
    <Link class="button" data-variant={variant} href={href}>
      {Icon && <Icon />}
      {children}
    </Link>
  );
}

export function CopyButton({ text }: { text: string }) {
  const copy = () =>
    navigator.clipboard.writeText(text).then(
      () => showToast("Copied to the clipboard"),
      () => showToast("The browser denied access to the clipboard"),
    );
  return (
    <Button icon={CopyIcon} onClick={copy}>
      Copy
    </Button>
  );
}
