import { SearchXIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { matchesQuery } from "@/model/objects";
import { SearchInput } from "./fields";
import { usePaging } from "./paging";
import { Empty } from "./states";

const PAGE_SIZE = 50;
/** Tables with fewer rows have no filter box. */
const MIN_FILTER_ROWS = 10;

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  kind?: "number" | "text" | "actions";
}

interface TableProps<T> {
  rows: readonly T[];
  columns: Column<T>[];
  rowKey: (row: T) => string;
  /** Returns the text that the filter box searches. */
  searchText?: (row: T) => string;
  empty?: ComponentChildren;
}

/** A paged table. On a phone, each row becomes a block of labeled values. */
export function Table<T>({ rows, columns, rowKey, searchText, empty }: TableProps<T>) {
  const [filter, setFilter] = useState("");
  const matching =
    filter && searchText ? rows.filter((row) => matchesQuery(searchText(row), filter)) : rows;
  const { visible, pager } = usePaging(matching, PAGE_SIZE);
  if (rows.length === 0) return empty;

  return (
    <>
      {searchText && (filter || rows.length >= MIN_FILTER_ROWS) && (
        <div class="toolbar">
          <SearchInput label="Filter" value={filter} onChange={setFilter} />
        </div>
      )}
      <table>
        <thead>
          <tr>
            {columns.map(({ title, kind }) => (
              <th key={title} scope="col" data-kind={kind}>
                {kind === "actions" ? <span class="visually-hidden">{title}</span> : title}
              </th>
            ))}
          </tr>
        </thead>
        <tbody>
          {visible.map((row) => (
            <tr key={rowKey(row)}>
              {columns.map(({ title, kind, cell }) => (
                <td key={title} data-title={title} data-kind={kind}>
                  {cell(row)}
                </td>
              ))}
            </tr>
          ))}
        </tbody>
      </table>
      {matching.length === 0 && <Empty icon={SearchXIcon} title="Nothing matches the filter" />}
      {pager}
    </>
  );
}
