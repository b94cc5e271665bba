import { ArrowDownIcon, ArrowUpIcon, SearchXIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";
import { matchesQuery } from "@/model/objects";
import { type SortKey, sortRows } from "@/model/sorting";
import { contentKey } from "./contentKey";
import { SearchInput, Select } from "./fields";
import { usePaging } from "./paging";
import { Empty } from "./states";

const PAGE_SIZE = 50;
/** Tables with fewer rows have no filter box. */
const MIN_FILTER_ROWS = 10;
/** On a phone, where the headings are hidden, longer tables are sorted with a menu. */
const MIN_SORT_MENU_ROWS = 4;

export interface Column<T> {
  title: string;
  cell: (row: T) => ComponentChildren;
  kind?: "number" | "text" | "actions";
  /** Defaults to the cell's first text, number or time. Formatted quantities need their own. */
  sortKey?: (row: T) => SortKey;
}

const DIRECTIONS = ["ascending", "descending"] as const;

function keyOf<T>({ sortKey, cell }: Column<T>, row: T): SortKey {
  return sortKey ? sortKey(row) : contentKey(cell(row));
}

interface TableProps<T> {
  rows: readonly T[];
  columns: Column<T>[];
  rowKey: (row: T) => string;
  /** Returns the text that the filter box searches. */
  searchText?: (row: T) => string;
  empty?: ComponentChildren;
  pageSize?: number;
}

/** A paged, sortable table. On a phone, each row becomes a block of labeled values. */
export function Table<T>({
  rows,
  columns,
  rowKey,
  searchText,
  empty,
  pageSize = PAGE_SIZE,
}: TableProps<T>) {
  const [filter, setFilter] = useState("");
  const matching =
    filter && searchText ? rows.filter((row) => matchesQuery(searchText(row), filter)) : rows;
  // A title and a direction, such as "Size, descending". Empty for the order of `rows`.
  const [order, setOrder] = useState("");
  const directionOf = ({ title }: Column<T>) =>
    DIRECTIONS.find((direction) => order === `${title}, ${direction}`);
  const sortColumn = columns.find(directionOf);
  const sorted = sortColumn
    ? sortRows(matching, (row) => keyOf(sortColumn, row), directionOf(sortColumn) === "descending")
    : matching;
  const { visible, pager } = usePaging(sorted, pageSize, `${order}\n${filter}`);
  if (rows.length === 0) return empty;

  const sortable = rows.length > 1 ? columns.filter(({ kind }) => kind !== "actions") : [];
  const heading = (column: Column<T>) => {
    const { title, kind } = column;
    if (kind === "actions") return <span class="visually-hidden">{title}</span>;
    if (!sortable.includes(column)) return title;
    const direction = directionOf(column);
    const next = DIRECTIONS[direction ? DIRECTIONS.indexOf(direction) + 1 : 0];
    return (
      <button type="button" onClick={() => setOrder(next ? `${title}, ${next}` : "")}>
        <span class="visually-hidden">Sort by </span>
        {title}
        {direction === "descending" ? <ArrowDownIcon /> : <ArrowUpIcon />}
      </button>
    );
  };

  return (
    <>
      {searchText && (filter || rows.length >= MIN_FILTER_ROWS) && (
        <div class="toolbar">
          <SearchInput label="Filter" value={filter} onChange={setFilter} />
        </div>
      )}
      {rows.length >= MIN_SORT_MENU_ROWS && (
        <div class="toolbar sort-menu">
          <Select label="Sort by" value={order} onChange={setOrder}>
            <option value="">Default order</option>
            {sortable.flatMap(({ title }) =>
              DIRECTIONS.map((direction) => (
                <option key={title + direction}>{`${title}, ${direction}`}</option>
              )),
            )}
          </Select>
        </div>
      )}
      <table>
        <thead>
          <tr>
            {columns.map((column) => (
              <th
                key={column.title}
                scope="col"
                data-kind={column.kind}
                aria-sort={directionOf(column)}
              >
                {heading(column)}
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
