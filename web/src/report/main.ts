// Draws the charts of a report. `overlay report` and `overlay calibrate -o` put this script into their pages, and the
// data of each chart into a `data-chart` attribute (crates/base/output/src/html/chart.rs).

import type { EChartsOption, SeriesOption } from "echarts";
import { init, use } from "echarts/core";
import { SVGRenderer } from "echarts/renderers";
import { chartTheme } from "../ui/Chart";
import { COMPASS_HEIGHT_PX, polarOption, roseOption, type Rings } from "./wind";

use([SVGRenderer]);

type Point = [x: number, y: number | null];
type Limit = [label: string, value: number];

interface Series {
  name: string;
  mark: "bars" | "points" | "solid" | "bold" | "dashed" | "dotted";
  points: Point[];
}

interface ChartData {
  title: string;
  x_axis: "number" | "time" | "months" | "rose" | { categories: string[] } | { polar: Rings };
  x_label: string;
  y_label: string;
  series: Series[];
  limits: Limit[];
}

/** The third differs from the first in lightness too, because their lines often coincide. */
const COLORS = ["blue", "orange", "text"];
const LIMIT_DASHES = ["dashed", "solid", "dotted"] as const;
const LEGEND_ROW_PX = 20;
const MONTH_TICKS = { minInterval: 28 * 86_400_000, splitNumber: 4, axisLabel: { formatter: { month: "{MMM}" } } };
const HEIGHT_PX_MAX = 400;
/** The width of a chart that is folded away, until it is shown. */
const WIDTH_PX = 500;

/** Refers to a variable of the page instead of reading it, so that a chart follows the theme and prints in light. */
function variable(name: string): string {
  return name === "sans" ? "system-ui, sans-serif" : `var(--${name})`;
}

function seriesOptions({ name, mark, points }: Series, chart: ChartData): SeriesOption[] {
  // Series of one name, such as the ends of an interval, share a colour and an entry of the legend.
  const index = chart.series.findIndex((series) => series.name === name);
  const isTime = chart.x_axis === "time" || chart.x_axis === "months";
  const data = isTime ? points.map(([seconds, y]): Point => [seconds * 1000, y]) : points;
  const common = { name, data, color: variable(COLORS[index % COLORS.length]!), emphasis: { disabled: true } };
  if (mark === "bars") return [{ ...common, type: "bar" }];
  if (mark === "points") return [{ ...common, type: "scatter", symbolSize: data.length > 100 ? 4 : 7, progressive: 0 }];
  const lineStyle = mark === "bold" ? { width: 3 } : { type: mark, width: 1.5 };
  const line = { ...common, type: "line", symbol: "none", z: 3, lineStyle } as const;
  // A line does not show a value that has no neighbour.
  const isolated = data.filter(([, y], at) => y !== null && data[at - 1]?.[1] == null && data[at + 1]?.[1] == null);
  return [line, { ...common, type: "scatter", data: isolated, symbolSize: 3, tooltip: { show: false } }];
}

/** Returns a limit as a line that the legend names, because labels in the plot would cover bars and each other. */
function limitOptions([label, value]: Limit, index: number): SeriesOption {
  const lineStyle = { color: variable("text"), width: 1.5, type: LIMIT_DASHES[index % LIMIT_DASHES.length]! };
  return {
    type: "line",
    name: limitName([label, value]),
    // This invisible point makes the axis include the limit.
    data: [[0, value]],
    symbol: "none",
    lineStyle,
    tooltip: { show: false },
    markLine: {
      symbol: "none",
      silent: true,
      precision: 6,
      lineStyle,
      label: { show: false },
      data: [{ yAxis: value }],
    },
  };
}

function limitName([label, value]: Limit): string {
  return `${label}: ${value}`;
}

/** Hides the symbol on the sample of a line, which would cover its dashes. */
function legendEntry({ name, mark }: Series) {
  return mark === "bars" || mark === "points" ? { name } : { name, itemStyle: { opacity: 0 } };
}

/** Returns the labels to skip between two of the hours of a day, or the days of a month. */
function labelGap(categories: string[]) {
  return categories.length >= 24 ? 5 : "auto";
}

function chartOption(chart: ChartData): EChartsOption {
  const { x_axis } = chart;
  if (x_axis === "rose") return roseOption(chart.y_label, chart.series);
  if (typeof x_axis === "object" && "polar" in x_axis) return polarOption(chart.y_label, chart.series, x_axis.polar);
  const name = { name: chart.x_label, nameLocation: "middle", nameGap: 26 } as const;
  const hasLegend = chart.series.length + chart.limits.length > 1;
  const limitEntries = chart.limits.map((limit) => ({ name: limitName(limit), itemStyle: { opacity: 0 } }));
  return {
    animation: false,
    useUTC: true,
    grid: { top: hasLegend ? 32 + LEGEND_ROW_PX * chart.limits.length : 12, left: 4, right: 12 },
    legend: {
      show: hasLegend,
      top: 0,
      selectedMode: false,
      itemWidth: 30,
      itemHeight: 10,
      // The empty name starts a new row.
      data: [...chart.series.map(legendEntry), "", ...limitEntries],
    },
    tooltip: { trigger: x_axis === "number" ? "item" : "axis" },
    xAxis:
      typeof x_axis === "object"
        ? { ...name, type: "category", data: x_axis.categories, axisLabel: { interval: labelGap(x_axis.categories) } }
        : x_axis === "number"
          ? { ...name, type: "value" }
          : { ...name, type: "time", ...(x_axis === "months" && MONTH_TICKS) },
    yAxis: { type: "value", name: chart.y_label, nameLocation: "middle", nameGap: 34, splitNumber: 4 },
    series: [...chart.series.flatMap((series) => seriesOptions(series, chart)), ...chart.limits.map(limitOptions)],
  };
}

function draw(frame: HTMLElement) {
  const data: ChartData = JSON.parse(frame.dataset.chart!);
  const option = chartOption(data);
  frame.role = "img";
  frame.ariaLabel = `${data.title}: ${data.y_label} by ${data.x_label}`;
  const chart = init(frame, chartTheme(variable), { renderer: "svg", width: WIDTH_PX, height: HEIGHT_PX_MAX });
  chart.setOption(option);
  const fit = () => {
    const width = frame.clientWidth || WIDTH_PX;
    const height = option.polar ? COMPASS_HEIGHT_PX : Math.min(HEIGHT_PX_MAX, Math.round(0.8 * width));
    chart.resize({ width, height });
    // The style sheet scales the picture to the paper.
    frame.querySelector("svg")!.setAttribute("viewBox", `0 0 ${width} ${height}`);
  };
  fit();
  new ResizeObserver(fit).observe(frame);
}

document.querySelectorAll<HTMLElement>("[data-chart]").forEach(draw);
