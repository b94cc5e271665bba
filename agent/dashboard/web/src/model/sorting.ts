import { collator } from "./objects";

export type SortKey = string | number | bigint | undefined;

function compare(a: NonNullable<SortKey>, b: NonNullable<SortKey>): number {
  return typeof a === "string" || typeof b === "string"
    ? collator.compare(String(a), String(b))
    : Number(a) - Number(b);
}

/** Sorts stably, with text in natural order. Rows without a key come last in both directions. */
export function sortRows<T>(rows: readonly T[], keyOf: (row: T) => SortKey, descending: boolean) {
  return rows
    .map((row) => ({ row, key: keyOf(row) ?? "" }))
    .sort(
      (a, b) =>
        Number(a.key === "") - Number(b.key === "") ||
        compare(a.key, b.key) * (descending ? -1 : 1),
    )
    .map(({ row }) => row);
}
