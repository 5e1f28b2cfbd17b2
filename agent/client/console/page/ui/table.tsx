/** @jsxImportSource hono/jsx/dom */
/** A table that sorts, filters and pages its rows. */
import { type Child, useState } from "hono/jsx/dom";
import { Button } from "./form.tsx";
import { Empty } from "./status.tsx";
import { compareNames } from "../../model/name-order.ts";

export type Column<T> = {
  title: string;
  /** The value to sort by. It is also the cell's content, unless the column has `cell`. */
  value?: (row: T) => string | number | undefined;
  cell?: (row: T) => Child;
  /** `number` aligns right. `code` is for IDs and image names. `text` wraps. `actions` hides the title. */
  type?: "number" | "code" | "text" | "actions";
  /** Hides the column on narrow screens. */
  isMinor?: boolean;
};

export type TableProps<T> = {
  /** The plural of what the rows are, such as `services`. */
  label: string;
  rows: readonly T[];
  columns: readonly Column<T>[];
  id: (row: T) => string;
  /** The text that the filter searches. Without it, the table has no filter. */
  search?: (row: T) => string;
  /** The title of the column to sort by at first. Without it, the rows keep their order. */
  sortBy?: string;
  isDescending?: boolean;
  /** Controls beside the filter. */
  toolbar?: Child;
  /** Shown if there are no rows. */
  empty?: Child;
  pageSize?: number;
};

/** Sorts the rows by a column. Rows without a value come last in both directions. */
function sortRows<T>(
  rows: readonly T[],
  value: Column<T>["value"],
  isDescending: boolean,
): readonly T[] {
  if (!value) return rows;
  const sign = isDescending ? -1 : 1;
  return rows
    .map((row) => ({ row, key: value(row) }))
    .sort(({ key: a }, { key: b }) => {
      if (a === undefined || b === undefined)
        return Number(a === undefined) - Number(b === undefined);
      if (typeof a === "number" && typeof b === "number") return sign * (a - b);
      return sign * compareNames(String(a), String(b));
    })
    .map(({ row }) => row);
}

function classOf<T>({ type, isMinor }: Column<T>): string | undefined {
  return [type && `is-${type}`, isMinor && "is-minor"].filter(Boolean).join(" ") || undefined;
}

export function Table<T>(props: TableProps<T>) {
  const { label, rows, columns, id, search, toolbar, empty, pageSize = 50 } = props;
  const [order, setOrder] = useState({
    by: props.sortBy,
    isDescending: props.isDescending ?? false,
  });
  const [filter, setFilter] = useState("");
  const [wantedPage, setPage] = useState(0);
  const words = filter.toLowerCase().split(/\s+/).filter(Boolean);
  const isMatch = (row: T) => {
    const text = search?.(row).toLowerCase() ?? "";
    return words.every((word) => text.includes(word));
  };
  const matches = words.length === 0 ? rows : rows.filter(isMatch);
  const sorted = sortRows(
    matches,
    columns.find(({ title }) => title === order.by)?.value,
    order.isDescending,
  );
  const page = Math.min(wantedPage, Math.max(0, Math.ceil(sorted.length / pageSize) - 1));
  const first = page * pageSize;
  const shown = sorted.slice(first, first + pageSize);
  const hasFilter = search !== undefined && (rows.length > 0 || filter !== "");

  const header = (column: Column<T>) => {
    const { title } = column;
    const direction = order.isDescending ? "descending" : "ascending";
    const sort = () => {
      setOrder({
        by: title,
        isDescending: order.by === title ? !order.isDescending : column.type === "number",
      });
      setPage(0);
    };
    return (
      <th
        key={title}
        scope="col"
        class={classOf(column)}
        aria-sort={order.by === title ? direction : undefined}
      >
        {column.value ? (
          <button type="button" onClick={sort}>
            {title}
          </button>
        ) : (
          <span class={column.type === "actions" ? "visually-hidden" : undefined}>{title}</span>
        )}
      </th>
    );
  };
  const noRows =
    rows.length > 0 ? (
      <Empty title={`No ${label} match the filter`} />
    ) : (
      (empty ?? <Empty title={`No ${label}`} />)
    );
  return (
    <div class="table">
      {!hasFilter && toolbar === undefined ? null : (
        <div class="toolbar">
          {hasFilter ? (
            <input
              type="search"
              placeholder={`Filter ${label}`}
              aria-label={`Filter ${label}`}
              value={filter}
              onInput={(event: Event) => {
                setFilter((event.target as HTMLInputElement).value);
                setPage(0);
              }}
            />
          ) : null}
          {toolbar}
        </div>
      )}
      {shown.length === 0 ? (
        noRows
      ) : (
        <div class="table-scroll" tabindex={0} role="group" aria-label={`Table of ${label}`}>
          <table aria-label={label}>
            <thead>
              <tr>{columns.map(header)}</tr>
            </thead>
            <tbody>
              {shown.map((row) => (
                <tr key={id(row)}>
                  {columns.map((column) => (
                    <td key={column.title} class={classOf(column)}>
                      {(column.cell ?? column.value)?.(row) ?? null}
                    </td>
                  ))}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      )}
      {sorted.length <= pageSize ? null : (
        <div class="pager">
          <span class="quiet">{`${first + 1}–${first + shown.length} of ${sorted.length}`}</span>
          <Button label="Previous" isDisabled={page === 0} onClick={() => setPage(page - 1)} />
          <Button
            label="Next"
            isDisabled={first + pageSize >= sorted.length}
            onClick={() => setPage(page + 1)}
          />
        </div>
      )}
    </div>
  );
}
