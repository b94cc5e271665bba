const under = (prefix: string) => (name: string) => `${prefix}/${encodeURIComponent(name)}`;

/** URLs of the detail pages. Tasks and volumes are addressed by ID, other objects by name. */
export const paths = {
  stack: under("/stacks"),
  git: (stack: string) => `${under("/stacks")(stack)}/git`,
  editor: under("/deploy"),
  template: under("/catalog"),
  service: under("/services"),
  task: under("/tasks"),
  container: (node: string, name: string) => under(under("/containers")(node))(name),
  node: under("/nodes"),
  volume: under("/volumes"),
  network: under("/networks"),
};
