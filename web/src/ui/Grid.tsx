// Shows a result of any length by rendering only the visible rows.
//
// The table sticks to the top of a tall, empty element that provides the scroll bar. Browsers limit the height of
// elements, so for a long result one pixel of scrolling stands for several pixels of rows.

import { ArrowDown, ArrowUp } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import type { Result } from "../api/query";
import { number } from "../lib/format";
import { useSize } from "../lib/hooks";
import "./grid.css";

/** The height of a row, as in grid.css. */
const ROW_PX = 28;
/** Below the limit of every browser, also on screens with three pixels per CSS pixel. */
const SCROLL_MAX_PX = 8_000_000;
const CHARACTER_PX = 7.9;
const CHARACTERS_MAX = 80;
const SAMPLE_ROWS = 200;

/** `column` is an index of the result's columns. */
export interface Sort {
  column: number;
  isDescending: boolean;
}

interface GridProps {
  result: Result;
  /** The order that the headings show. The caller sorts, and passes either sorted rows or their `order`. */
  sort: Sort | undefined;
  order?: number[];
  onSort: (sort: Sort | undefined) => void;
}

export function Grid({ result, sort, order, onSort }: GridProps) {
  const [viewport, { height }] = useSize<HTMLDivElement>();
  const [position, setPosition] = useState(0);
  const widths = useMemo(() => columnWidths(result), [result]);

  const pageRows = Math.max(1, Math.floor(height / ROW_PX) - 1);
  const firstMax = Math.max(0, result.rows - pageRows);
  const rowStep = Math.min(ROW_PX, SCROLL_MAX_PX / firstMax);
  const first = Math.min(firstMax, Math.max(0, Math.round(position / rowStep)));
  const rows = Array.from({ length: Math.min(pageRows + 1, result.rows - first) }, (_, index) => first + index);

  /** Advances from ascending to descending to unsorted. */
  function toggleSort(column: number) {
    const isSorted = sort?.column === column;
    onSort(isSorted && sort.isDescending ? undefined : { column, isDescending: isSorted });
    viewport.current!.scrollTop = 0;
  }
  function onKeyDown(event: KeyboardEvent) {
    const distances: Record<string, number> = {
      ArrowDown: 1,
      ArrowUp: -1,
      PageDown: pageRows,
      PageUp: -pageRows,
      End: result.rows,
      Home: -result.rows,
    };
    if (!(event.key in distances)) return;
    event.preventDefault();
    const view = viewport.current!;
    view.scrollTop = (Math.round(view.scrollTop / rowStep) + distances[event.key]!) * rowStep;
  }
  // Without this, one notch of the wheel would skip rows of a long result.
  function onWheel(event: WheelEvent) {
    if (rowStep === ROW_PX || event.ctrlKey || event.shiftKey) return;
    event.preventDefault();
    const distance = Math.sign(event.deltaY) * Math.ceil((Math.abs(event.deltaY) * rowStep) / ROW_PX);
    viewport.current!.scrollBy(event.deltaX, distance);
  }

  return (
    <div
      ref={viewport}
      class="grid scroll"
      tabIndex={0}
      role="group"
      aria-label="Rows of the result"
      onScroll={(event) => setPosition(event.currentTarget.scrollTop)}
      onKeyDown={onKeyDown}
      onWheel={onWheel}
    >
      <div style={{ height: `${Math.ceil(firstMax * rowStep) + height}px` }}>
        <div class="window" style={{ height: `${height}px` }}>
          <table aria-rowcount={result.rows + 1} style={{ width: `${widths.reduce((a, b) => a + b)}px` }}>
            <thead>
              <tr aria-rowindex={1}>
                <th class="number" style={{ width: `${widths[0]}px` }}>
                  Row
                </th>
                {result.columns.map(({ name, kind }, index) => {
                  const direction = sort?.column !== index ? undefined : sort.isDescending ? "descending" : "ascending";
                  return (
                    <th key={index} class={kind} aria-sort={direction} style={{ width: `${widths[index + 1]}px` }}>
                      <button title={`Sort by ${name}`} onClick={() => toggleSort(index)}>
                        <span class="truncate">{name}</span>
                        {direction && (direction === "ascending" ? <ArrowUp /> : <ArrowDown />)}
                      </button>
                    </th>
                  );
                })}
              </tr>
            </thead>
            <tbody>
              {rows.map((row, slot) => (
                <tr key={slot} aria-rowindex={row + 2}>
                  <th scope="row" class="number">
                    {number(row + 1)}
                  </th>
                  {result.columns.map((column, index) => {
                    const text = column.text(order?.[row] ?? row);
                    const isCut =
                      text !== null && (text.length > CHARACTERS_MAX || cellWidth(text) > widths[index + 1]!);
                    return (
                      <td key={index} class={column.kind} title={isCut ? text : undefined}>
                        {text?.slice(0, CHARACTERS_MAX * 2) ?? <i>NULL</i>}
                      </td>
                    );
                  })}
                </tr>
              ))}
            </tbody>
          </table>
        </div>
      </div>
    </div>
  );
}

/** Returns the width of the row numbers and of each column, from rows throughout the result. */
function columnWidths({ rows, columns }: Result): number[] {
  const length = Math.min(rows, SAMPLE_ROWS);
  const sample = Array.from({ length }, (_, index) => Math.ceil(((index + 1) * rows) / length) - 1);
  const texts = columns.map((column) => [column.name, ...sample.map((row) => column.text(row) ?? "NULL")]);
  return [["Row", number(rows)], ...texts].map((cells) => Math.max(...cells.map(cellWidth)));
}

function cellWidth(text: string): number {
  return Math.ceil(Math.min(text.length, CHARACTERS_MAX) * CHARACTER_PX) + 30;
}
