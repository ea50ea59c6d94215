// Draws a result as a line, bar or scatter chart, and saves it as an image.

import type { EChartsOption, SeriesOption } from "echarts";
import { getInstanceByDom } from "echarts/core";
import { ChartLine, ImageDown } from "lucide-preact";
import { useMemo } from "preact/hooks";
import type { Result } from "../../api/query";
import { saveFile } from "../../lib/files";
import { count, number } from "../../lib/format";
import { useSize } from "../../lib/hooks";
import { PALETTE } from "../../lib/theme";
import { Chart } from "../../ui/Chart";
import { Empty } from "../../ui/content";
import { Button, Checkbox, Segmented, Select } from "../../ui/controls";
import { report } from "../../ui/toast";
import { settingsFor, TYPES, Y_COLUMNS_MAX, type ChartSettings } from "./chartSettings";
import { chartSettings } from "./state";

const ROWS_MAX = 50_000;
/** Once the colours are used up, they are repeated in the next style. */
const STYLES = [
  { type: "solid", opacity: 1 },
  { type: "dashed", opacity: 0.6 },
  { type: "dotted", opacity: 0.3 },
] as const;
const SERIES_MAX = PALETTE.length * STYLES.length;
const SYMBOLS = ["circle", "rect", "triangle", "diamond"];
const IMAGE_SIZE = { width: 1000, height: 560 };
const NAME_ORDER = new Intl.Collator("en", { numeric: true });
const LEGEND_CHARACTERS_MAX = 40;
const LEGEND_ROW_PX = 24;

export function ResultChart({ result }: { result: Result }) {
  const settings = useMemo(() => settingsFor(result.columns, chartSettings.value), [result, chartSettings.value]);
  if (settings) return <ChartWithSettings result={result} settings={settings} />;
  return (
    <Empty icon={ChartLine} title="Nothing to chart">
      A chart needs a column of numbers.
    </Empty>
  );
}

function ChartWithSettings({ result, settings }: { result: Result; settings: ChartSettings }) {
  const [frame, { width }] = useSize<HTMLDivElement>();
  const plot = useMemo(() => buildPlot(result, settings), [result, settings]);
  const option = useMemo(() => withLegend(plot, width, 3), [plot, width]);
  const change = (changes: Partial<ChartSettings>) => (chartSettings.value = { ...settings, ...changes });
  const all = result.columns.map(({ name }) => name);
  const numbers = result.columns.filter(({ kind }) => kind === "number").map(({ name }) => name);
  const toggleY = (name: string, isOn: boolean) =>
    change({ y: (isOn ? [...settings.y, name] : settings.y.filter((y) => y !== name)).slice(-Y_COLUMNS_MAX) });

  async function save(format: "png" | "svg") {
    // A series that was switched off in the legend stays off.
    const shown = getInstanceByDom(frame.current!.querySelector<HTMLElement>(".chart > div")!)?.getOption();
    const selected = (shown?.legend as { selected?: Record<string, boolean> }[] | undefined)?.[0]?.selected;
    const image = withLegend(plot, IMAGE_SIZE.width, Infinity);
    const { chartImage } = await import("./chartImage");
    saveFile(
      `chart.${format}`,
      await chartImage({ ...image, legend: { ...image.legend, selected } }, format, IMAGE_SIZE),
    );
    return `Downloaded chart.${format}.${plot.omissions && ` ${plot.omissions}`}`;
  }
  return (
    <div ref={frame} class="result-chart">
      <div class="row chart-settings">
        <Segmented label="Type of chart" value={settings.type} options={TYPES} onChange={(type) => change({ type })} />
        <Select label="X" value={settings.x} options={all} onChange={(x) => change({ x })} />
        <Select
          label="Series"
          value={settings.series}
          options={[["", "None"], ...all]}
          onChange={(series) => change({ series })}
        />
        <div class="actions">
          {(["png", "svg"] as const).map((format) => (
            <Button key={format} icon={ImageDown} onClick={() => report(() => save(format))}>
              {format.toUpperCase()}
            </Button>
          ))}
        </div>
      </div>
      <div class="row chart-settings y-columns" role="group" aria-label="Y">
        <span class="note">Y</span>
        {numbers.map((name) => (
          <Checkbox key={name} label={name} checked={settings.y.includes(name)} onChange={(on) => toggleY(name, on)} />
        ))}
        {plot.omissions && (
          <span class="note actions" role="status">
            {plot.omissions}
          </span>
        )}
      </div>
      {settings.y.length === 0 ? (
        <Empty icon={ChartLine} title="Choose a Y column" />
      ) : (
        <Chart
          key={JSON.stringify(settings)}
          label={`A ${settings.type} chart of ${settings.y.join(", ")} by ${settings.x}`}
          option={option}
        />
      )}
    </div>
  );
}

interface Plot {
  option: EChartsOption;
  /** The entries of the legend. */
  names: string[];
  /** Says what the limits have left out, or is empty. */
  omissions: string;
}

function buildPlot(result: Result, settings: ChartSettings): Plot {
  const find = (name: string) => result.columns.find((column) => column.name === name)!;
  const x = find(settings.x);
  const split = settings.series ? find(settings.series) : undefined;
  const groups = new Map<string, number[]>();
  for (let row = 0; row < Math.min(result.rows, ROWS_MAX); row++) {
    const group = split ? (split.text(row) ?? "NULL") : "";
    if (!groups.has(group)) groups.set(group, []);
    groups.get(group)!.push(row);
  }
  // Rows arrive in any order, but a series must have the same colour in every run.
  const sorted = [...groups].sort(([a], [b]) => NAME_ORDER.compare(a, b));
  const wanted = sorted.flatMap(([group, rows]) =>
    settings.y.map((y) => ({ name: !split ? y : settings.y.length > 1 ? `${group}: ${y}` : group, y: find(y), rows })),
  );
  const { type } = settings;
  const series = wanted.slice(0, SERIES_MAX).map(({ name, y, rows }, index): SeriesOption => {
    const data = rows
      .map((row) => [x.kind === "text" ? (x.text(row) ?? "NULL") : x.number(row), y.number(row)])
      .filter(([position]) => !Number.isNaN(position));
    if (x.kind !== "text") data.sort((a, b) => Number(a[0]) - Number(b[0]));
    const round = Math.floor(index / PALETTE.length);
    const style = STYLES[round]!;
    const symbol = SYMBOLS[(index + round) % SYMBOLS.length];
    // An image is taken right after the first frame, which must therefore have every point.
    const common = { name, data, progressive: 0 };
    if (type === "bar") return { ...common, type, barMaxWidth: 56, large: true, itemStyle: { opacity: style.opacity } };
    if (type === "scatter") return { ...common, type, symbol, symbolSize: 7, large: true };
    const showSymbol = data.length <= 100;
    return { ...common, type, symbol, symbolSize: 6, showSymbol, sampling: "minmax", lineStyle: { type: style.type } };
  });
  // The labels of a time axis name a year only where it begins.
  const times = x.kind === "time" ? [...groups.values()].flat().map(x.number) : [];
  const years = new Set(times.filter(Number.isFinite).map((ms) => new Date(ms).getUTCFullYear()));
  const xName = years.size === 1 ? `${x.name} (${[...years]})` : x.name;
  const label = { nameLocation: "middle", nameGap: 28, scale: type !== "bar" } as const;
  const option: EChartsOption = {
    tooltip: { trigger: type === "scatter" ? "item" : "axis" },
    xAxis: { ...label, name: xName, type: ({ time: "time", text: "category", number: "value" } as const)[x.kind] },
    yAxis: { ...label, name: settings.y.length === 1 ? settings.y[0] : undefined, type: "value" },
    series,
  };
  const omissions = [
    result.rows > ROWS_MAX && `Only the first ${number(ROWS_MAX)} of ${count(result.rows, "row")} are drawn.`,
    wanted.length > SERIES_MAX && `Only the first ${SERIES_MAX} of ${number(wanted.length)} series are drawn.`,
  ];
  const names = split || wanted.length > 1 ? wanted.slice(0, SERIES_MAX).map(({ name }) => name) : [];
  return { option, names, omissions: omissions.filter(Boolean).join(" ") };
}

/** Adds the legend above the plot. One that needs more than `rowsMax` rows scrolls instead. */
function withLegend({ option, names }: Plot, width: number, rowsMax: number): EChartsOption {
  const shorten = (name: string) =>
    name.length > LEGEND_CHARACTERS_MAX ? `${name.slice(0, LEGEND_CHARACTERS_MAX - 1)}…` : name;
  // ECharts leaves no room for a legend, so its rows are counted here, with a generous width for each entry.
  let rows = 0;
  let free = 0;
  for (const name of names) {
    const entry = 44 + 7.5 * shorten(name).length;
    if (entry > free) {
      rows++;
      free = width - 32;
    }
    free -= entry;
  }
  const scrolls = rows > rowsMax;
  return {
    ...option,
    grid: { top: 16 + LEGEND_ROW_PX * (scrolls ? 1 : rows) },
    legend: { show: rows > 0, type: scrolls ? "scroll" : "plain", top: 6, formatter: shorten },
  };
}
