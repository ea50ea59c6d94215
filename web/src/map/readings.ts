// Classifies and describes readings and their ages.

import { capitalize, count, number } from "../lib/format";

/** Either number is NaN if it is unknown. */
export interface Reading {
  value: number;
  aqi: number;
}

export interface Class {
  label: string;
  /** Replaces `label` in the legend. */
  shortLabel?: string;
  /** The values of the class, or their unit if the label gives them. */
  range: string;
  color: string;
  /** The colour of text on `color`. */
  ink: string;
  /** Whether markers have a halo, which makes a region with unhealthy air stand out. */
  hasHalo?: boolean;
  /** Replaces every number of the class, such as `10+`. */
  figure?: string;
}

export interface Scale {
  title: string;
  /** The word before a number, such as `AQI`, if this is the scale of an index. */
  label?: string;
  classes: Class[];
  /** Returns the number that determines the class, or NaN. */
  measure(reading: Reading): number;
  /** Returns the index of the class, or `UNKNOWN` for NaN. */
  classify(measure: number): number;
}

/** Takes the place of a class for a site without a reading. */
export const UNKNOWN = -1;
/** Takes the place of a class for a site that has stopped reporting. */
export const SILENT = -2;
/** Takes the place of a class for a site whose readings have failed a check. */
export const UNUSABLE = -3;

/** The statuses of the views whose own words would not tell a visitor enough. */
const STATUS_WORDS = new Map([
  ["out of range", "Impossible readings"],
  ["incomplete", "Too few readings"],
  ["stuck", "Stuck at one value"],
  ["channel missing", "One channel missing"],
  ["unconfirmed", "Unconfirmed by neighbours"],
  ["one channel", "One channel used"],
  ["extrapolated", "Beyond the calibrated range"],
]);

/** Returns a status of the air-quality views in words, such as `Channels disagree`. */
export function describeStatus(status: string): string {
  return STATUS_WORDS.get(status) ?? capitalize(status);
}

/** An index, as the node describes it. */
export interface IndexScale {
  name: string;
  label: string;
  /** The agency whose health advice the categories give. */
  advice_source: string;
  advice_url: string;
  shown_max?: number | null;
  /** In ascending order. `from` is the least index of a category. */
  categories: { from: number; name: string; color: string; advice: string }[];
}

/** Black is hard to read on pure red, and white has too little contrast with it. */
const READABLE_RED = "#e00000";

export function scaleOf({ name, label, shown_max, categories }: IndexScale): Scale {
  // The number of the US index is commonly given as just the AQI.
  const word = name === "us" ? "AQI" : label;
  const classes = categories.map(({ from, name, color: official }, index): Class => {
    const color = official === "#FF0000" ? READABLE_RED : official;
    const to = (categories[index + 1]?.from ?? Infinity) - 1;
    const range = to === from ? `${from}` : isFinite(to) ? `${from}–${to}` : `${shown_max ?? from}+`;
    return {
      label: name,
      shortLabel: name.replace("Unhealthy for Sensitive Groups", "Sensitive groups"),
      range: `${word} ${range}`,
      figure: shown_max && from > shown_max ? range : undefined,
      color,
      ink: inkOn(color),
      hasHalo: 3 * index >= categories.length,
    };
  });
  const classify = classifier(categories.slice(1).map(({ from }) => from));
  return { title: label, label: word, classes, measure: ({ aqi }) => Math.round(aqi), classify };
}

/** Returns black or white, whichever has more contrast with a `#rrggbb` colour, by the luminance of WCAG 2. */
function inkOn(color: string): string {
  const linear = (at: number) => ((parseInt(color.slice(at, at + 2), 16) / 255 + 0.055) / 1.055) ** 2.4;
  return 0.2126 * linear(1) + 0.7152 * linear(3) + 0.0722 * linear(5) > 0.179 ? "#000" : "#fff";
}

/** `limits` are the least values of all classes but the first. */
export function classifier(limits: number[]) {
  return (measure: number) => (Number.isNaN(measure) ? UNKNOWN : limits.findLastIndex((limit) => measure >= limit) + 1);
}

/** Returns text such as `55.4 µg/m³ · AQI 150`. The name of the parameter stands in for an unknown unit. */
export function describe({ value, aqi }: Reading, parameter: { name: string; unit: string }, index?: Scale): string {
  if (Number.isNaN(value)) return "No reading";
  const amount = parameter.unit ? `${number(value)} ${parameter.unit}` : `${parameter.name} ${number(value)}`;
  return Number.isNaN(aqi) ? amount : `${amount} · ${index?.label ?? "AQI"} ${formatMeasure(Math.round(aqi), index)}`;
}

/** Formats a value or an index as its scale shows it. */
export function formatMeasure(measure: number, scale?: Scale, format: (value: number) => string = number): string {
  return scale?.classes[scale.classify(measure)]?.figure ?? format(measure);
}

/** The names of units and their symbols, as the node lists them. */
export type UnitSymbols = [name: string, symbol: string][];

/** Returns the symbol of a unit, or else the unit as it is. */
export function unitSymbol(unit: string, symbols: UnitSymbols): string {
  const wanted = unit.toUpperCase();
  return symbols.find(([name]) => name === wanted)?.[1] ?? unit;
}

/** Formats a time span in one unit, rounded down, as in `5 min` or `9 days`. */
export function span(ms: number): string {
  const seconds = Math.max(0, Math.floor(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  if (seconds < 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 48 * 3600) return `${Math.floor(seconds / 3600)} h`;
  const days = Math.floor(seconds / 86_400);
  return days < 731 ? count(days, "day") : count(Math.floor(days / 365.25), "year");
}
