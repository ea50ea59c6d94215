// Describes the two charts of the Calibration tab.

import type { EChartsOption, SeriesOption } from "echarts";
import { number, roundStep } from "../../lib/format";
import { themeValue } from "../../lib/theme";
import { wallClock } from "../../lib/time";
import type { Hour, Pairs, Stored } from "./pairs";

const HOUR_MS = 3_600_000;
const LEGEND = { top: 0, itemWidth: 18, itemHeight: 8, itemGap: 10 };
/** The margins have the same sum in both directions, so a square chart has the same scale on both axes. */
const SQUARE_GRID = { left: 60, right: 28, top: 46, bottom: 42, outerBoundsMode: "none" } as const;

/** Plots the reference against the raw values. `stored` is the calibration that takes precedence. */
export function scatterOption({ hours, fit }: Pairs, stored: Stored | undefined, unit: string): EChartsOption {
  const paired = hours.filter(({ reference }) => !Number.isNaN(reference));
  const values = paired.flatMap(({ raw, reference }) => [raw, reference]);
  const least = values.reduce((a, b) => Math.min(a, b), 0);
  const most = values.reduce((a, b) => Math.max(a, b), 0);
  const interval = roundStep((most - least || 1) / 6);
  const min = Math.floor(least / interval) * interval;
  const max = Math.max(Math.ceil(most / interval) * interval, min + interval);
  const axis = (name: string, nameGap: number) =>
    ({
      type: "value",
      min,
      max,
      interval,
      name: unit ? `${name}, ${unit}` : name,
      nameLocation: "middle",
      nameGap,
    }) as const;
  const points = (name: string, color: string, symbol: string, data: number[][]): SeriesOption => ({
    ...{ type: "scatter", name, symbol, data, symbolSize: 5, progressive: 0 },
    itemStyle: { color: themeValue(color), opacity: 0.55 },
  });
  const line = (name: string, color: string, type: "solid" | "dashed" | "dotted", intercept: number, slope: number) =>
    ({
      ...{ type: "line", name, color: themeValue(color), symbol: "none", silent: true, z: 3 },
      lineStyle: { type, width: 2 },
      data: [min, max].map((raw) => [raw, intercept + slope * raw]),
    }) as SeriesOption;

  const series = [
    points(
      "Hours",
      "blue",
      "circle",
      paired.map(({ raw, reference }) => [raw, reference]),
    ),
    line("1:1", "grey", "dotted", 0, 1),
  ];
  if (!Number.isNaN(fit.slope)) series.push(line("Least squares", "purple", "solid", fit.intercept, fit.slope));
  const corrected = paired.filter(({ corrected }) => !Number.isNaN(corrected));
  if (stored?.model === "linear" && stored.humiditySlope === 0) {
    series.push(line("Stored", "orange", "dashed", stored.intercept, stored.slope));
  } else if (corrected.length > 0) {
    // A calibration that depends on the humidity is not one line, so its results are drawn.
    series.push(
      points(
        "Corrected",
        "orange",
        "triangle",
        corrected.map(({ raw, corrected }) => [raw, corrected]),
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

export function timeOption(hours: Hour[], unit: string, timeZone: string): EChartsOption {
  const line = (name: string, field: keyof Hour, color: string, type: "solid" | "dashed" | "dotted"): SeriesOption => ({
    ...{ type: "line", name, color: themeValue(color), symbol: "none", sampling: "minmax" },
    lineStyle: { type, width: 1.4 },
    data: hours.flatMap((hour, index) => {
      const time = wallClock(hour.ms, timeZone);
      const point = [time, hour[field]];
      // Some sources have only every second hour, so only a longer interval is drawn as a gap.
      const isLast = (hours[index + 1]?.ms ?? hour.ms) - hour.ms > 2 * HOUR_MS;
      return isLast ? [point, [time + HOUR_MS, NaN]] : [point];
    }),
  });
  const series = [line("Raw", "raw", "blue", "dotted"), line("Reference", "reference", "text", "solid")];
  if (hours.some(({ corrected }) => !Number.isNaN(corrected)))
    series.push(line("Corrected", "corrected", "orange", "dashed"));
  return {
    grid: { top: 30, left: 4, right: 12 },
    legend: LEGEND,
    tooltip: { trigger: "axis", valueFormatter: (value) => `${number(Number(value))} ${unit}` },
    xAxis: { type: "time" },
    yAxis: { type: "value", name: unit, nameGap: 10 },
    series,
  };
}
