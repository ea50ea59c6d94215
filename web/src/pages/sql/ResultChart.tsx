// Draws a result as a line, bar or scatter chart.

import type { EChartsOption, SeriesOption } from "echarts";
import { ChartLine } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import type { Result } from "../../api/query";
import type { ResultColumn } from "../../lib/columns";
import { count } from "../../lib/format";
import { PALETTE } from "../../lib/theme";
import { Chart } from "../../ui/Chart";
import { Empty } from "../../ui/content";
import { Segmented, Select } from "../../ui/controls";

const ROWS_MAX = 50_000;
const SERIES_MAX = PALETTE.length;
const SYMBOLS = ["circle", "rect", "triangle", "diamond"];
const TYPES = [
  ["line", "Line"],
  ["bar", "Bar"],
  ["scatter", "Scatter"],
] as const;

/** The type of chart and the names of its columns. An empty `series` draws a single series. */
interface Settings {
  type: (typeof TYPES)[number][0];
  x: string;
  y: string;
  series: string;
}

export function ResultChart({ result }: { result: Result }) {
  const [settings, setSettings] = useState(() => guessSettings(result.columns));
  const chart = useMemo(() => settings && buildChart(result, settings), [result, settings]);
  if (!settings || !chart) {
    return (
      <Empty icon={ChartLine} title="Nothing to chart">
        A chart needs a column of numbers.
      </Empty>
    );
  }
  const change = (name: keyof Settings) => (value: string) => setSettings({ ...settings, [name]: value });
  const names = (filter: (column: ResultColumn) => boolean) => result.columns.filter(filter).map(({ name }) => name);
  const all = names(() => true);
  return (
    <>
      <div class="row chart-settings">
        <Segmented label="Type of chart" value={settings.type} options={TYPES} onChange={change("type")} />
        <Select label="X" value={settings.x} options={all} onChange={change("x")} />
        <Select label="Y" value={settings.y} options={names(({ kind }) => kind === "number")} onChange={change("y")} />
        <Select label="Series" value={settings.series} options={[["", "None"], ...all]} onChange={change("series")} />
        {chart.omitted > 0 && (
          <span class="note" role="status">
            {count(chart.omitted, "row")} not drawn: the limits are {count(ROWS_MAX, "row")} and {SERIES_MAX} series.
          </span>
        )}
      </div>
      <Chart
        key={JSON.stringify(settings)}
        label={`A ${settings.type} chart of ${settings.y} by ${settings.x}`}
        option={chart.option}
      />
    </>
  );
}

function guessSettings(columns: ResultColumn[]): Settings | null {
  const x = columns.find(({ kind }) => kind === "time") ?? columns[0];
  const y = columns.find((column) => column.kind === "number" && column !== x) ?? x;
  if (!x || y?.kind !== "number") return null;
  const series = columns.find((column) => column.kind === "text" && column !== x);
  const type = ({ time: "line", text: "bar", number: "scatter" } as const)[x.kind];
  return { type, x: x.name, y: y.name, series: series?.name ?? "" };
}

function buildChart(result: Result, settings: Settings): { option: EChartsOption; omitted: number } {
  const find = (name: string) => result.columns.find((column) => column.name === name);
  const [x, y, split] = [find(settings.x)!, find(settings.y)!, find(settings.series)];
  const groups = new Map<string, [number | string, number][]>();
  let drawn = 0;
  for (let row = 0; row < Math.min(result.rows, ROWS_MAX); row++) {
    const name = split ? (split.text(row) ?? "NULL") : y.name;
    if (!groups.has(name) && groups.size < SERIES_MAX) groups.set(name, []);
    const points = groups.get(name);
    if (!points) continue;
    drawn++;
    const position = x.kind === "text" ? (x.text(row) ?? "NULL") : x.number(row);
    if (!Number.isNaN(position)) points.push([position, y.number(row)]);
  }
  const { type } = settings;
  const series = [...groups].map(([name, data], index): SeriesOption => {
    if (x.kind !== "text") data.sort((a, b) => Number(a[0]) - Number(b[0]));
    const symbol = SYMBOLS[index % SYMBOLS.length];
    if (type === "bar") return { type, name, data, barMaxWidth: 56, large: true };
    if (type === "scatter") return { type, name, data, symbol, symbolSize: 7, large: true };
    return { type, name, data, symbol, symbolSize: 6, showSymbol: data.length <= 100, sampling: "minmax" };
  });
  const label = { nameLocation: "middle", nameGap: 28, scale: type !== "bar" } as const;
  const option: EChartsOption = {
    grid: { top: split ? 36 : 16 },
    legend: { show: split !== undefined, type: "scroll", top: 4 },
    tooltip: { trigger: type === "scatter" ? "item" : "axis" },
    xAxis: { ...label, name: x.name, type: ({ time: "time", text: "category", number: "value" } as const)[x.kind] },
    yAxis: { ...label, name: y.name, type: "value" },
    series,
  };
  return { option, omitted: result.rows - drawn };
}
