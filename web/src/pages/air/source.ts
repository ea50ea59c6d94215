// Decides what the Air page reads: a network, whose layout the node knows, or else some columns of a table or view.
// Those are recognised by name, and the user can override them.

import type { Column, Network, TableDescription } from "../../api/types";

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

export type Role = keyof typeof PATTERNS | "time" | "valid";

/** The table and the names of its columns. An empty name means that there is no such column. */
export interface Source extends Record<Role, string> {
  table: string;
  isDaily: boolean;
  step: Step;
  /** In a network, a site is an ID. Otherwise it is a pair of coordinates, or else a name. */
  network?: Network;
}

export function numericColumns(table: TableDescription): Column[] {
  return table.columns.filter(({ type }) => /INT\b|INTEGER|DOUBLE|FLOAT|REAL|DECIMAL|NUMERIC/.test(type));
}

/** Includes text, because a tag of line protocol is always text. */
export function coordinateColumns(table: TableDescription): Column[] {
  return [...numericColumns(table), ...table.columns.filter(({ type }) => /CHAR|TEXT/.test(type))];
}

export function timeColumns(table: TableDescription): Column[] {
  return table.columns.filter(({ type }) => /^(TIMESTAMP|DATE)/.test(type));
}

type Overrides = Record<string, string | undefined>;

/** Returns the network of a table, unless it has none or the user has chosen other columns. */
export function findSource(table: TableDescription, overrides: Overrides = {}): Source {
  const chosen = findColumns(table, overrides);
  const isUsual = JSON.stringify(chosen) === JSON.stringify(findColumns(table, { step: overrides.step }));
  return table.network && (isUsual || table.is_declared)
    ? { ...chosen, isDaily: false, step: findStep(overrides.step, false), network: table.network }
    : chosen;
}

/** Returns the columns to read. An override that does not name a suitable column is ignored. */
function findColumns(table: TableDescription, overrides: Overrides): Source {
  const coordinates = coordinateColumns(table).map(({ name }) => name);
  const numbers = numericColumns(table).map(({ name }) => name);
  const times = timeColumns(table).map(({ name }) => name);
  const all = table.columns.map(({ name }) => name);
  const override = (role: string, names: string[]) => [...names, ""].find((name) => name === overrides[role]);
  const find = (role: keyof typeof PATTERNS, names: string[]) =>
    override(role, names) ?? PATTERNS[role].flatMap((pattern) => names.filter((name) => pattern.test(name)))[0];

  const latitude = find("latitude", coordinates) ?? "";
  const longitude = find("longitude", coordinates) ?? "";
  const time = override("time", times) ?? table.time ?? times[0] ?? "";
  const measures = numbers.filter((name) => name !== latitude && name !== longitude);
  const usual = PATTERNS.value.flatMap((pattern) => measures.filter((name) => pattern.test(name)))[0];
  const floats = table.columns.filter(({ name, type }) => measures.includes(name) && !/INT/.test(type));
  const value = override("value", numbers) ?? usual ?? floats[0]?.name ?? measures[0] ?? "";
  const isDaily = table.columns.some(({ name, type }) => name === time && type === "DATE");
  const parameter = find("parameter", all) ?? "";
  // The unit and the index of a row describe its main value only.
  const unit = (PATTERNS.value.some((pattern) => pattern.test(value)) && find("unit", all)) || "";
  return {
    ...{ table: table.name, time, latitude, longitude, value, parameter, unit, isDaily },
    valid: table.columns.find(({ name, type }) => name === "valid" && type === "BOOLEAN")?.name ?? "",
    name: find("name", all) ?? "",
    aqi: find("aqi", value === usual || PATTERNS.aqi[0]!.test(value) || "aqi" in overrides ? numbers : []) ?? "",
    step: findStep(overrides.step, isDaily),
  };
}

/** Returns `source` for readings that last a day or longer, which the views do not divide into hours. */
export function asDaily(source: Source): Source {
  return { ...source, isDaily: true, step: source.step === "month" ? "month" : "day" };
}

function findStep(name: string | undefined, isDaily: boolean): Step {
  return STEPS.find((step) => step === name) ?? (isDaily ? "day" : "hour");
}

/** Returns whether the table has anything to show. */
export function hasValues({ network, value }: Source): boolean {
  return network !== undefined || value !== "";
}

/** Returns whether the map shows the readings of a table with views as they are stored, because the views have no minutes. */
export function showsRaw({ network, step }: Source): boolean {
  return network !== undefined && step === "minute";
}
