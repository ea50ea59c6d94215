// Divides readings into six classes by their value.

import { roundStep } from "../../lib/format";
import { classifier, describe, type Reading, type Scale } from "../../map/readings";
import type { Parameter, Site } from "./data";

/** Six steps of viridis, which is ordered by lightness. */
const VALUE_COLORS = ["#fde725", "#7ad151", "#22a884", "#2a6f8e", "#414487", "#440154"];

/** Returns classes of equal width. They ignore the most extreme sites, which would hide all other differences. */
export function valueScale(sites: Site[], parameter: Parameter): Scale {
  const quantile = (values: number[], fraction: number) =>
    Float64Array.from(values.filter(Number.isFinite)).sort()[Math.floor(values.length * fraction)] ?? 0;
  const [leasts, mosts] = [sites.map((site) => site.low), sites.map((site) => site.high)];
  const [low, high] = [quantile(leasts, 0.25), quantile(mosts, 0.75)];
  const width = roundStep((high > low ? high - low : 1) / 6);
  const limits = [1, 2, 3, 4, 5].map((index) => Number(((Math.round(low / width) + index) * width).toPrecision(12)));
  const classes = VALUE_COLORS.map((color, index) => {
    const [from, to] = [limits[index - 1], limits[index]];
    const label = from === undefined ? `Below ${to}` : to === undefined ? `${from} or more` : `${from} to ${to}`;
    return { label, range: parameter.unit || parameter.name, color, ink: index < 3 ? "#000" : "#fff" };
  });
  return { title: quantity(parameter), classes, measure: (reading) => reading.value, classify: classifier(limits) };
}

/** Returns a label such as `PM2.5 (µg/m³)`. */
export function quantity(parameter: Parameter): string {
  return parameter.unit ? `${parameter.name} (${parameter.unit})` : parameter.name;
}

/** Describes a reading, and names its value unless that is a mean. */
export function describeNamed(reading: Reading & { statistic?: string }, parameter: Parameter, index: Scale): string {
  const text = describe(reading, parameter, index);
  return reading.statistic ? `${text} (${reading.statistic})` : text;
}
