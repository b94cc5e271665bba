import { ChevronLeftIcon, ChevronRightIcon } from "lucide-preact";
import { useLayoutEffect, useState } from "preact/hooks";
import { formatNumber } from "@/model/format";
import { IconButton } from "./Button";

/** Returns one page of `items`, and the controls that select it. A new `key` selects the first. */
export function usePaging<T>(items: readonly T[], pageSize: number, key = "") {
  const [requested, setPage] = useState(0);
  useLayoutEffect(() => setPage(0), [key]);
  const lastPage = Math.max(Math.ceil(items.length / pageSize) - 1, 0);
  const page = Math.min(requested, lastPage);
  const start = page * pageSize;
  const visible = items.slice(start, start + pageSize);
  const pager = lastPage > 0 && (
    <div class="pager">
      {start + 1}–{start + visible.length} of {formatNumber(items.length)}
      <IconButton
        label="Previous page"
        icon={ChevronLeftIcon}
        disabled={page === 0}
        onClick={() => setPage(page - 1)}
      />
      <IconButton
        label="Next page"
        icon={ChevronRightIcon}
        disabled={page === lastPage}
        onClick={() => setPage(page + 1)}
      />
    </div>
  );
  return { visible, pager };
}
