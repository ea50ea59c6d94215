// Chooses the type and the columns of a chart, and converts that choice to and from the parameters of a link.

import type { ResultColumn } from "../../lib/columns";

export const Y_COLUMNS_MAX = 8;
export const TYPES = [
  ["line", "Line"],
  ["bar", "Bar"],
  ["scatter", "Scatter"],
] as const;

/** The type of chart and the names of its columns. Each value of `series`, unless that is empty, is drawn separately. */
export interface ChartSettings {
  type: (typeof TYPES)[number][0];
  x: string;
  y: string[];
  series: string;
}

type Params = Record<string, string | undefined>;

/** A name can contain any separator, so each Y column has a parameter of its own: `y`, `y2` and so on. */
const Y_PARAMS = Array.from({ length: Y_COLUMNS_MAX }, (_, index) => `y${index > 0 ? index + 1 : ""}`);

/** Returns `chosen` if the result has its columns, or else a guess. Returns null if there is no column of numbers. */
export function settingsFor(columns: ResultColumn[], chosen: ChartSettings | null): ChartSettings | null {
  const kind = (name: string) => columns.find((column) => column.name === name)?.kind;
  const fits = chosen && kind(chosen.x) && (!chosen.series || kind(chosen.series));
  return fits && chosen.y.every((name) => kind(name) === "number") ? chosen : guess(columns);
}

function guess(columns: ResultColumn[]): ChartSettings | null {
  const x = columns.find(({ kind }) => kind === "time") ?? columns[0];
  const numbers = columns.filter((column) => column.kind === "number" && column !== x);
  if (!x || (numbers.length === 0 && x.kind !== "number")) return null;
  const series = columns.find((column) => column.kind === "text" && column !== x);
  const y = (numbers.length > 0 ? numbers : [x]).slice(0, series ? 1 : Y_COLUMNS_MAX).map(({ name }) => name);
  const type = ({ time: "line", text: "bar", number: "scatter" } as const)[x.kind];
  return { type, x: x.name, y, series: series?.name ?? "" };
}

export function toParams(settings: ChartSettings | null): Params {
  if (!settings) return {};
  const y = Object.fromEntries(Y_PARAMS.map((name, index) => [name, settings.y[index]]));
  return { chart: settings.type, x: settings.x, ...y, series: settings.series || undefined };
}

export function fromParams(params: Params): ChartSettings | null {
  const type = TYPES.find(([name]) => name === params.chart)?.[0];
  const y = Y_PARAMS.flatMap((name) => params[name] ?? []);
  return type ? { type, x: params.x ?? "", y, series: params.series ?? "" } : null;
}
