// Describes the charts of a sensor and of its calibration.

import type { EChartsOption, SeriesOption } from "echarts";
import { number } from "../../lib/format";
import { themeValue } from "../../lib/theme";
import { DAY_MS, wallClock } from "../../lib/time";
import { axisRange, axisStart, lineThrough, ONE_TO_ONE, straightLine } from "../../ui/plot";
import type { Pairs } from "./pairs";

const HOUR_MS = 3_600_000;
const LEGEND = { top: 0, itemWidth: 18, itemHeight: 8, itemGap: 10 };
/** The margins have the same sum in both directions, so a square chart has the same scale on both axes. */
const SQUARE_GRID = { left: 60, right: 28, top: 46, bottom: 42, outerBoundsMode: "none" } as const;

/** Plots the reference against the raw values. */
export function scatterOption({ hours, fit }: Pairs, unit: string): EChartsOption {
  const paired = hours.filter(({ reference }) => reference !== null);
  const { min, max } = axisRange([0, ...paired.flatMap(({ raw, reference }) => [raw, reference!])]);
  const axis = (name: string, nameGap: number) =>
    ({ type: "value", min, max, name: unit ? `${name}, ${unit}` : name, nameLocation: "middle", nameGap }) as const;
  const points = (name: string, color: string, symbol: string, data: number[][]): SeriesOption => ({
    ...{ type: "scatter", name, symbol, data, symbolSize: 5, progressive: 0 },
    itemStyle: { color: themeValue(color), opacity: 0.55 },
  });

  const series = [
    points(
      "Hours",
      "blue",
      "circle",
      paired.map(({ raw, reference }) => [raw, reference!]),
    ),
    straightLine("1:1", "grey", "dotted", ONE_TO_ONE, [min, max]),
  ];
  if (fit) series.push(straightLine("Least squares", "purple", "solid", fit, [min, max]));
  const corrected = paired.filter(({ corrected }) => corrected !== null);
  if (corrected.length > 0) {
    // Calibrations change with time and humidity, and bend above their range, so their results are drawn.
    series.push(
      points(
        "Corrected",
        "orange",
        "triangle",
        corrected.map(({ raw, corrected }) => [raw, corrected!]),
      ),
    );
  }
  return {
    grid: SQUARE_GRID,
    legend: LEGEND,
    xAxis: axis("Sensor, raw", 26),
    yAxis: axis("Reference", 42),
    series,
  };
}

/** A line of a time series: its name, a colour of the theme, its style, and the value of an hour. */
type Curve<T> = [string, string, "solid" | "dashed" | "dotted", (hour: T) => number | null];

/** Draws the curves that have any value. */
export function timeOption<T extends { utc_s: number }>(
  hours: T[],
  unit: string,
  timeZone: string,
  curves: Curve<T>[],
): EChartsOption {
  const drawn = curves.filter(([, , , valueOf]) => hours.some((hour) => valueOf(hour) !== null));
  const series = drawn.map(([name, color, type, valueOf]): SeriesOption => ({
    // Some sources have only every second hour, so only a longer interval is drawn as a gap.
    ...lineThrough(
      hours.map((hour) => [wallClock(hour.utc_s * 1000, timeZone), valueOf(hour) ?? NaN]),
      { stepMax: 2 * HOUR_MS },
    ),
    ...{ name, color: themeValue(color), lineStyle: { type, width: 1.4 } },
  }));
  return {
    grid: { top: 30, left: 4, right: 12 },
    legend: LEGEND,
    tooltip: { trigger: "axis", valueFormatter: (value) => `${number(Number(value))} ${unit}` },
    // A narrow chart would otherwise label the noons and not the days.
    xAxis: { type: "time", minInterval: hours.length > 48 ? DAY_MS : HOUR_MS },
    yAxis: { type: "value", name: unit, nameGap: 10, min: axisStart },
    series,
  };
}
