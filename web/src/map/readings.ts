// Classifies and describes readings and their ages.

import { count, number } from "../lib/format";

/** Either number is NaN if it is unknown. */
export interface Reading {
  value: number;
  aqi: number;
}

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
  /** Returns the index of the class, or `UNKNOWN` for NaN. */
  classify(measure: number): number;
}

/** Takes the place of a class for a site without a reading. */
export const UNKNOWN = -1;
/** Takes the place of a class for a site that has stopped reporting. */
export const SILENT = -2;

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

/** `limits` are the least values of all classes but the first. */
export function classifier(limits: number[]) {
  return (measure: number) => (Number.isNaN(measure) ? UNKNOWN : limits.findLastIndex((limit) => measure >= limit) + 1);
}

/** Returns text such as `55.4 µg/m³ · AQI 150`. The name of the parameter stands in for an unknown unit. */
export function describe({ value, aqi }: Reading, parameter: { name: string; unit: string }): string {
  if (Number.isNaN(value)) return "No reading";
  const amount = parameter.unit ? `${number(value)} ${parameter.unit}` : `${parameter.name} ${number(value)}`;
  return Number.isNaN(aqi) ? amount : `${amount} · AQI ${number(Math.round(aqi))}`;
}

/** Returns the usual spelling of a unit of concentration, or else the unit as it is. */
export function unitSymbol(unit: string): string {
  if (/^([uµμ]g.?m[3³]|micrograms.cubic meter)/i.test(unit)) return "µg/m³";
  if (/^(ppb|parts per billion)$/i.test(unit)) return "ppb";
  return /^(ppm|parts per million)$/i.test(unit) ? "ppm" : unit;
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

/**
 * Returns the age at which a site counts as silent, given the time of each site's last reading. Hourly means are
 * stamped with their start and published late, so they get longer. In some countries, they start at half past.
 */
export function usualSilence(lastSeen_ms: number[]): number {
  const HALF_HOUR_MS = 1_800_000;
  const hourly = lastSeen_ms.filter((ms) => ms % HALF_HOUR_MS === 0);
  return hourly.length > lastSeen_ms.length / 2 ? 6 * HALF_HOUR_MS : HALF_HOUR_MS;
}
