// Divides readings into six classes, by AQI category or by value.

import { number, roundStep } from "../../lib/format";
import type { Parameter, Reading, Site } from "./data";

export interface Class {
  label: string;
  /** The values of the class, or their unit if the label gives them. */
  range: string;
  color: string;
  /** The colour of text on `color`. */
  ink: string;
  /** Whether markers have a halo, which makes a region with unhealthy air stand out. */
  hasHalo?: boolean;
}

export interface Scale {
  title: string;
  classes: Class[];
  /** Returns the number that determines the class, or NaN. */
  measure(reading: Reading): number;
  /** Returns the index of the class, or -1 for NaN. */
  classify(measure: number): number;
}

/** The categories and colours of EPA-454/B-24-002, as `aqi_category_name` and `aqi_color` return them. */
export const AQI_SCALE: Scale = {
  title: "Air Quality Index",
  classes: [
    { label: "Good", range: "AQI 0–50", color: "#00e400", ink: "#000" },
    { label: "Moderate", range: "AQI 51–100", color: "#ffff00", ink: "#000" },
    { label: "Unhealthy for Sensitive Groups", range: "AQI 101–150", color: "#ff7e00", ink: "#000", hasHalo: true },
    { label: "Unhealthy", range: "AQI 151–200", color: "#ff0000", ink: "#000", hasHalo: true },
    { label: "Very Unhealthy", range: "AQI 201–300", color: "#8f3f97", ink: "#fff", hasHalo: true },
    { label: "Hazardous", range: "AQI 301+", color: "#7e0023", ink: "#fff", hasHalo: true },
  ],
  measure: (reading) => Math.round(reading.aqi),
  classify: classifier([51, 101, 151, 201, 301]),
};

/** Six steps of viridis, which is ordered by lightness. */
const VALUE_COLORS = ["#fde725", "#7ad151", "#22a884", "#2a6f8e", "#414487", "#440154"];

/** Returns classes of equal width. They ignore the most extreme sites, which would hide all other differences. */
export function valueScale(sites: Site[], parameter: Parameter): Scale {
  const quantile = (values: number[], fraction: number) =>
    Float64Array.from(values.filter(Number.isFinite)).sort()[Math.floor(values.length * fraction)] ?? 0;
  const [leasts, mosts] = [sites.map((site) => site.least), sites.map((site) => site.most)];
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

/** `limits` are the least values of all classes but the first. */
function classifier(limits: number[]) {
  return (measure: number) => (Number.isNaN(measure) ? -1 : limits.findLastIndex((limit) => measure >= limit) + 1);
}

/** Returns a label such as `PM2.5 (µg/m³)`. */
export function quantity(parameter: Parameter): string {
  return parameter.unit ? `${parameter.name} (${parameter.unit})` : parameter.name;
}

/** Returns text such as `55.4 µg/m³ · AQI 150`. The name of the parameter stands in for an unknown unit. */
export function describe({ value, aqi }: Reading, parameter: Parameter): string {
  if (Number.isNaN(value)) return "No reading";
  const amount = parameter.unit ? `${number(value)} ${parameter.unit}` : `${parameter.name} ${number(value)}`;
  return Number.isNaN(aqi) ? amount : `${amount} · AQI ${number(Math.round(aqi))}`;
}
