import type { ComponentType } from "preact";
import { Dialog } from "./Dialog";
import { lazy } from "./lazy";

/** Returns a dialog whose code is downloaded when it first opens. */
export function lazyDialog<P extends object>(load: () => Promise<ComponentType<P>>) {
  return lazy(load, (placeholder) => <Dialog label="Loading">{placeholder}</Dialog>);
}
