// Converts the rows of a result to the points and labels of a chart.
//
// Invariant: each value of the chosen columns is a point of its own, or a note says why it is not.

import type { Result } from "../../api/query";
import { rules } from "../../api/rules";
import type { ResultColumn } from "../../lib/columns";
import { capitalize, count, number, sum } from "../../lib/format";
import { unitSymbol } from "../../map/readings";
import { extent, type Point } from "../../ui/plot";
import { ROWS_MAX, SERIES_MAX, UNIT_COLUMN, type ChartSettings } from "./chartSettings";

const NAME_ORDER = new Intl.Collator("en", { numeric: true });
const AGGREGATE_FUNCTIONS = {
  mean: (values: number[]) => sum(values, Number) / values.length,
  sum: (values: number[]) => sum(values, Number),
  minimum: (values: number[]) => extent(values)[0],
  maximum: (values: number[]) => extent(values)[1],
};
/** The units that the end of a column's name can state. */
const UNIT_SUFFIXES: [RegExp, string][] = [
  [/_ug_?m3$/i, "µg/m³"],
  [/_ppb$/i, "ppb"],
  [/_ppm$/i, "ppm"],
  [/_(pct|percent)$/i, "%"],
  [/_km$/i, "km"],
  [/_ms$/i, "ms"],
];
/** The columns to which a column of units does not apply. */
const NOT_MEASURED =
  /(^|_)(n|id|count|aqi|index|rank|ratio|r2|slope|(hour|day|week|month|year|site|reading)s?|dow|flagged|lat|lon|latitude|longitude)($|_)/i;

export interface ChartData {
  x: ResultColumn;
  /** The values of an X of text, in the order of the rows. The X of a point is then an index into them. */
  categories: string[];
  /** The points are in the order of X. A Y of NaN is a gap, which only a line has. */
  series: { name: string; points: Point[] }[];
  /** Whether a mark stands for several rows. */
  isAggregated: boolean;
  /** The defaults. */
  labels: { title: string; xLabel: string; yLabel: string };
  /** Sentences that say what was combined or left out. */
  notes: string[];
}

/** `isCut` tells that the statement has more rows than the result. */
export function chartData(result: Result, isCut: boolean, settings: ChartSettings): ChartData {
  const { type, aggregate = "mean" } = settings;
  const find = (name: string) => result.columns.find((column) => column.name === name)!;
  const x = find(settings.x);
  const split = settings.series ? find(settings.series) : undefined;
  const all = Array.from({ length: Math.min(result.rows, ROWS_MAX) }, (_, row) => row);

  const categories = x.kind === "text" ? distinctTexts(x, all) : [];
  const indexes = new Map(categories.map((text, index) => [text, index]));
  const positions = all.map((row) => (x.kind === "text" ? indexes.get(x.text(row) ?? "NULL")! : x.number(row)));
  // An hour repeats on the clock when daylight saving time ends. A line can show both passes, but bars cannot.
  const keys = type === "line" && x.kind === "time" ? all.map((row) => x.sortKey(row)!) : positions;
  const rows = all.filter((row) => Number.isFinite(positions[row]));
  rows.sort((a, b) => (keys[a]! < keys[b]! ? -1 : keys[a]! > keys[b]! ? 1 : 0));

  // Rows arrive in any order, but a series must have the same colour in every run.
  // ECharts takes an empty name for a line break in the legend.
  const groups = [...groupBy(rows, (row) => (split ? (split.text(row) ?? "NULL") || "(empty)" : ""))];
  groups.sort(([a], [b]) => NAME_ORDER.compare(a, b));
  const wanted = groups.flatMap(([group, rows]) =>
    settings.y.map((y) => ({ name: !split ? y : settings.y.length > 1 ? `${group}: ${y}` : group, y: find(y), rows })),
  );

  let combinedMax = 0;
  let notFinite = 0;
  const series = wanted.slice(0, SERIES_MAX).map(({ name, y, rows }) => {
    notFinite += rows.filter((row) => y.sortKey(row) !== null && !Number.isFinite(y.number(row))).length;
    const marks = [...groupBy(rows, (row) => (type === "scatter" ? row : keys[row])).values()];
    const points = marks.map((rows): Point => {
      const values = rows.map(y.number).filter(Number.isFinite);
      combinedMax = Math.max(combinedMax, values.length);
      return [positions[rows[0]!]!, values.length > 0 ? AGGREGATE_FUNCTIONS[aggregate](values) : NaN];
    });
    return { name, points: type === "line" ? points : points.filter(([, y]) => !Number.isNaN(y)) };
  });
  const isAggregated = combinedMax > 1;

  const scattered = type === "scatter" ? series.flatMap(({ points }) => points) : [];
  const covered = scattered.length - new Set(scattered.map(String)).size;
  const empty = series.filter(({ points }) => points.every(([, y]) => Number.isNaN(y))).map(({ name }) => name);
  const units = textsOf(result, UNIT_COLUMN, rows).map((unit) => unitSymbol(unit, rules.unit_symbols));
  const total = `${isCut ? "more than " : ""}${count(result.rows, "row")}`;
  const mark = type === "bar" ? "bar" : "point";
  const notes = [
    result.stale && `The result is possibly stale: ${result.stale}.`,
    result.rows > ROWS_MAX && `Only the first ${number(ROWS_MAX)} of ${total} are drawn.`,
    wanted.length > SERIES_MAX && `Only the first ${SERIES_MAX} of ${number(wanted.length)} series are drawn.`,
    rows.length < all.length && `Not drawn: ${count(all.length - rows.length, "row")} without a value of ${x.name}.`,
    notFinite > 0 && `Not drawn: ${count(notFinite, "value")} of NaN or infinity.`,
    empty.length > 0 && `No values to draw: ${empty.join(", ")}.`,
    isAggregated &&
      `Values of ${x.name} repeat, so each ${mark} is the ${aggregate} of up to ${count(combinedMax, "row")}.`,
    covered > 0 && `${count(covered, "point lies", "points lie")} exactly on others.`,
    new Set(units).size > 1 && `The rows have ${new Set(units).size} different units, which share the axis.`,
  ].filter((note) => typeof note === "string");

  const describe = quantityOf(units, textsOf(result, /^parameter$/i, rows));
  const ys = settings.y.map(describe);
  const yNames = ys.map(({ name }) => name).join(", ");
  const yName = isAggregated ? `${capitalize(aggregate)} of ${yNames}` : yNames;
  const across = x.kind === "number" ? describe(x.name) : { name: x.name, unit: period(x, rows) };
  const labels = {
    title: `${yName} by ${across.name}`,
    xLabel: withUnit(across),
    yLabel: ys.every(({ unit }) => unit === ys[0]!.unit)
      ? withUnit({ name: yName, unit: ys[0]?.unit ?? "" })
      : ys.map(withUnit).join(", "),
  };
  return { x, categories, series, isAggregated, labels, notes };
}

interface Quantity {
  name: string;
  unit: string;
}

function withUnit({ name, unit }: Quantity): string {
  return unit ? `${name} (${unit})` : name;
}

/** Returns a function that describes a column of numbers, given the units and the parameters that the rows have. */
function quantityOf(units: string[], parameters: string[]): (column: string) => Quantity {
  return (column) => {
    const suffix = UNIT_SUFFIXES.find(([pattern]) => pattern.test(column));
    if (suffix) return { name: column.replace(suffix[0], ""), unit: suffix[1] };
    const name = column === "value" && parameters.length === 1 ? parameters[0]! : column;
    return { name, unit: new Set(units).size === 1 && !NOT_MEASURED.test(column) ? units[0]! : "" };
  };
}

/** Names the time zone of a column, and its year if it has only one. An axis names a year only where it begins. */
function period(column: ResultColumn, rows: number[]): string {
  if (column.kind !== "time") return "";
  const years = new Set(rows.map((row) => new Date(column.number(row)).getUTCFullYear()));
  return [years.size === 1 && [...years][0], column.timeZone].filter(Boolean).join(", ");
}

/** Returns the distinct values, other than NULL, of the first column of text that has such a name. */
function textsOf({ columns }: Result, name: RegExp, rows: number[]): string[] {
  const column = columns.find((column) => column.kind === "text" && name.test(column.name));
  return column ? [...new Set(rows.flatMap((row) => column.text(row) ?? []))] : [];
}

function distinctTexts(column: ResultColumn, rows: number[]): string[] {
  return [...new Set(rows.map((row) => column.text(row) ?? "NULL"))];
}

function groupBy<K>(rows: number[], keyOf: (row: number) => K): Map<K, number[]> {
  const groups = new Map<K, number[]>();
  for (const row of rows) {
    const key = keyOf(row);
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key)!.push(row);
  }
  return groups;
}
