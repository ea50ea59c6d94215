// Decides which columns of a table the Air page reads. Columns are recognised by name, and the user can override them.

import type { Column, TableDescription } from "../../api/types";

const PATTERNS = {
  latitude: [/^lat(itude)?$/i, /(^|[\W_])lat(itude)?($|[\W_])/i],
  longitude: [/^(lon|lng|long|longitude)$/i, /(^|[\W_])(lon|lng|longitude)($|[\W_])/i],
  name: [
    /^(local.?)?(site|station|location|sensor).?name$/i,
    /^(name|site|station|sensor|location)$/i,
    /^(site|station|sensor|location).?id$/i,
  ],
  parameter: [/^(parameter|pollutant|variable)(.?name)?$/i],
  unit: [/^(reporting.?)?units?(.of.measure)?$/i],
  aqi: [/^aqi$/i, /^daily.aqi/i],
  value: [/^(concentration|value)$/i, /concentration|measurement|mean|^pm.?2.?5$/i, /^pm/i],
};

export const STEPS = ["minute", "hour", "day", "month"] as const;
export type Step = (typeof STEPS)[number];

/** The table and the names of its columns. An empty name means that there is no such column. */
export interface Source extends Record<keyof typeof PATTERNS | "time", string> {
  table: string;
  step: Step;
}

export function numericColumns(table: TableDescription): Column[] {
  return table.columns.filter(({ type }) => /INT\b|INTEGER|DOUBLE|FLOAT|REAL|DECIMAL|NUMERIC/.test(type));
}

export function timeColumns(table: TableDescription): Column[] {
  return table.columns.filter(({ type }) => /^(TIMESTAMP|DATE)/.test(type));
}

/** Returns the columns to read. An override that does not name a suitable column is ignored. */
export function findSource(table: TableDescription, overrides: Record<string, string | undefined> = {}): Source {
  const numbers = numericColumns(table).map(({ name }) => name);
  const times = timeColumns(table).map(({ name }) => name);
  const all = table.columns.map(({ name }) => name);
  const override = (role: string, names: string[]) => [...names, ""].find((name) => name === overrides[role]);
  const find = (role: keyof typeof PATTERNS, names: string[]) =>
    override(role, names) ?? PATTERNS[role].flatMap((pattern) => names.filter((name) => pattern.test(name)))[0];

  const latitude = find("latitude", numbers) ?? "";
  const longitude = find("longitude", numbers) ?? "";
  const time = override("time", times) ?? table.time ?? times[0] ?? "";
  const measures = numbers.filter((name) => name !== latitude && name !== longitude);
  const usual = PATTERNS.value.flatMap((pattern) => measures.filter((name) => pattern.test(name)))[0];
  const value = override("value", numbers) ?? usual ?? measures.find((name) => !/id$/i.test(name)) ?? "";
  const isDaily = table.columns.some(({ name, type }) => name === time && type === "DATE");
  return {
    table: table.name,
    time,
    latitude,
    longitude,
    value,
    name: find("name", all) ?? "",
    parameter: find("parameter", all) ?? "",
    // The unit and the index of a row describe its main value only.
    unit: (PATTERNS.value.some((pattern) => pattern.test(value)) && find("unit", all)) || "",
    aqi: find("aqi", value === usual || PATTERNS.aqi[0]!.test(value) || "aqi" in overrides ? numbers : []) ?? "",
    step: STEPS.find((step) => step === overrides.step) ?? (isDaily ? "day" : "hour"),
  };
}

export function isMappable(source: Source): boolean {
  return [source.time, source.latitude, source.longitude, source.value].every(Boolean);
}

/**
 * Returns the name under which `aqi()` knows a pollutant, if that function applies. It expects particles in µg/m³,
 * which is assumed if no unit is given, and gases in the units of AirNow.
 */
export function aqiPollutant(name: string, unit: string): string | undefined {
  const simplify = (text: string) => text.toLowerCase().replace(/[µμ]/g, "u").replace("³", "3").replace(/[\W_]/g, "");
  const pollutants: Record<string, Record<string, string>> = {
    ugm3: { pm25: "PM2.5", pm10: "PM10" },
    ppb: { o3: "OZONE", ozone: "OZONE", no2: "NO2", so2: "SO2" },
    ppm: { co: "CO" },
  };
  return pollutants[simplify(unit) || "ugm3"]?.[simplify(name)];
}
