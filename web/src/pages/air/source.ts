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
export interface Source extends Record<keyof typeof PATTERNS | "time" | "valid", string> {
  table: string;
  /** The declared table, if `table` is one of its views. */
  declared?: string;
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
  const floats = table.columns.filter(({ name, type }) => measures.includes(name) && !/INT/.test(type));
  const value = override("value", numbers) ?? usual ?? floats[0]?.name ?? measures[0] ?? "";
  const isDaily = table.columns.some(({ name, type }) => name === time && type === "DATE");
  const step = STEPS.find((step) => step === overrides.step) ?? (isDaily ? "day" : "hour");
  if (table.is_declared) return declaredSource(table.name, isDaily, step);
  return {
    table: table.name,
    time,
    latitude,
    longitude,
    value,
    valid: table.columns.find(({ name, type }) => name === "valid" && type === "BOOLEAN")?.name ?? "",
    name: find("name", all) ?? "",
    parameter: find("parameter", all) ?? "",
    // The unit and the index of a row describe its main value only.
    unit: (PATTERNS.value.some((pattern) => pattern.test(value)) && find("unit", all)) || "",
    aqi: find("aqi", value === usual || PATTERNS.aqi[0]!.test(value) || "aqi" in overrides ? numbers : []) ?? "",
    step,
  };
}

/** Reads a declared table through a view, which has its parameters, units and coordinates, and omits flagged readings. */
function declaredSource(declared: string, isDaily: boolean, step: Step): Source {
  const [table, time] = isDaily ? [`${declared}_daily`, "day"] : [`${declared}_hourly`, "utc"];
  const columns = { latitude: "latitude", longitude: "longitude", parameter: "parameter", unit: "unit" };
  return { table, declared, time, step, ...columns, value: "value", name: "site_id", valid: "", aqi: "" };
}

export function isMappable(source: Source): boolean {
  return [source.time, source.latitude, source.longitude, source.value].every(Boolean);
}

/** Returns the usual spelling of a unit of concentration, or else the unit as it is. */
export function unitSymbol(unit: string): string {
  if (/^([uµμ]g.?m[3³]|micrograms.cubic meter)/i.test(unit)) return "µg/m³";
  if (/^(ppb|parts per billion)$/i.test(unit)) return "ppb";
  return /^(ppm|parts per million)$/i.test(unit) ? "ppm" : unit;
}

/** The pollutants that `aqi()` knows, and the units in which it expects them. */
const POLLUTANTS = [
  { pollutant: "PM2.5", pattern: /^pm.?2.?5( - local conditions)?$/i, unit: "µg/m³" },
  { pollutant: "PM10", pattern: /^pm.?10$/i, unit: "µg/m³" },
  { pollutant: "OZONE", pattern: /^(o3|ozone)$/i, unit: "ppb" },
  { pollutant: "NO2", pattern: /^no2$/i, unit: "ppb" },
  { pollutant: "SO2", pattern: /^so2$/i, unit: "ppb" },
  { pollutant: "CO", pattern: /^co$/i, unit: "ppm" },
];

/** Returns the name under which `aqi()` knows a pollutant, if it applies. Only particles have an implied unit. */
export function aqiPollutant(name: string, unit: string): string | undefined {
  return POLLUTANTS.find((known) => known.pattern.test(name) && known.unit === (unit || "µg/m³"))?.pollutant;
}
