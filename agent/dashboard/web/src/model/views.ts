// The views that advice can point to.

import { paths } from "./paths";

interface View {
  /** A noun phrase, such as "the logs of shop_web". */
  label: string;
  href: string;
}

/** The view of an action on a named object, and the button there that performs it. */
export type Target = [view: (name: string) => View, button?: string];

export const page = (title: string) => {
  return (): View => ({ label: `the ${title} page`, href: `/${title.toLowerCase()}` });
};

export const overview = (): View => ({ label: "the Overview page", href: "/" });

/** Returns a part of an object's page, or the list of objects if the advice names none. */
const detail = (list: string, path: (name: string) => string) => {
  const noun = list.slice(0, -1).toLowerCase();
  return (part: string, tab = "") =>
    (name: string): View =>
      name
        ? { label: `the ${part} of ${name}`, href: path(name) + tab }
        : { ...page(list)(), label: `the ${noun}'s ${part}` };
};

export const service = detail("Services", paths.service);
export const stack = detail("Stacks", paths.stack);
export const node = detail("Nodes", paths.node);
export const volume = detail("Volumes", paths.volume);
export const gitTab = stack("Git tab", "/git");
