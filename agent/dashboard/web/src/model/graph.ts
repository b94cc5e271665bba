/** Arranges a dependency graph in columns, so that each name is left of its dependencies. */
export function graphColumns(dependencies: Map<string, string[]>): string[][] {
  const columns: string[][] = [];
  let remaining = [...dependencies.keys()];
  while (remaining.length > 0) {
    const needed = new Set(remaining.flatMap((name) => dependencies.get(name) ?? []));
    const free = remaining.filter((name) => !needed.has(name));
    // Only a cycle leaves no name free.
    const column = free.length > 0 ? free : remaining;
    // Following the order of the previous column avoids most crossing edges.
    const order = (columns.at(-1) ?? []).flatMap((name) => dependencies.get(name) ?? []);
    columns.push(column.toSorted((a, b) => order.indexOf(a) - order.indexOf(b)));
    remaining = remaining.filter((name) => !column.includes(name));
  }
  return columns;
}
