import { ChevronLeftIcon, ChevronRightIcon } from "lucide-preact";
import { useState } from "preact/hooks";
import { formatNumber } from "@/model/format";
import { IconButton } from "./Button";

/** Returns one page of `items`, and the controls that select the page. */
export function usePaging<T>(items: readonly T[], pageSize: number) {
  const [requested, setPage] = useState(0);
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
