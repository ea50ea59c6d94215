// Decides which columns of a table the Air page reads. Unless the table is declared, they are recognised by name,
// and the user can override them.

import { builtInViews } from "../../api/tables";
import type { Column, Declaration, TableDescription, Term } from "../../api/types";
import { identifier, literal } from "../../lib/sql";
import { DAY_MS } from "../../lib/time";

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

/** The value columns that the air-quality views summarise, and the column that identifies a site in their table. */
const SITE_ID_BY_VALUE = new Map([
  ["value", "site_id"],
  ["concentration", "full_aqs_id"],
  ["raw_concentration", "full_aqs_id"],
]);

export const STEPS = ["minute", "hour", "day", "month"] as const;
export type Step = (typeof STEPS)[number];

export type Role = keyof typeof PATTERNS | "time" | "valid";

/** The table and the names of its columns. An empty name means that there is no such column. */
export interface Source extends Record<Role, string> {
  table: string;
  /** The time of a reading, as SQL. It is a constant if there is no time column. */
  timeSql: string;
  isDaily: boolean;
  step: Step;
  /** The columns of measurements. */
  values: Declaration["values"];
  declaration?: Declaration;
  /** With air-quality views, a site is an ID. Otherwise it is a pair of coordinates. */
  views?: Views;
}

export interface Views {
  /** The table whose views and flags apply. */
  table: string;
  /** The SQL for the site ID and the start of a reading. */
  siteId: string;
  start: string;
  /** Whether the table has the layout of the presets, with the source and the duration of each reading. */
  isPreset?: boolean;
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

/** Returns the columns to read. An override that does not name a suitable column is ignored. */
export function findSource(
  table: TableDescription,
  tables: TableDescription[],
  overrides: Record<string, string | undefined> = {},
): Source {
  if (table.declaration) return declaredSource(table, table.declaration, overrides.step);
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
  const hasViews = builtInViews(tables, table.name).length > 0;
  const siteId = hasViews && parameter === "parameter" && SITE_ID_BY_VALUE.get(value);
  return {
    ...{ table: table.name, time, latitude, longitude, value, parameter, unit, isDaily },
    valid: table.columns.find(({ name, type }) => name === "valid" && type === "BOOLEAN")?.name ?? "",
    name: find("name", all) ?? "",
    aqi: find("aqi", value === usual || PATTERNS.aqi[0]!.test(value) || "aqi" in overrides ? numbers : []) ?? "",
    timeSql: time ? identifier(time) : "to_timestamp(0)",
    step: findStep(overrides.step, isDaily),
    values: [
      {
        column: value,
        parameter: parameter ? { column: parameter } : { constant: value },
        unit: unit ? { column: unit } : null,
      },
    ],
    views: siteId ? { table: table.name, siteId, start: "utc", isPreset: value === "value" } : undefined,
  };
}

/** Returns `source` for readings that last a day or longer, which the views do not divide into hours. */
export function asDaily(source: Source): Source {
  return { ...source, isDaily: true, step: source.step === "month" ? "month" : "day" };
}

function findStep(name: string | undefined, isDaily: boolean): Step {
  return STEPS.find((step) => step === name) ?? (isDaily ? "day" : "hour");
}

function declaredSource(table: TableDescription, declaration: Declaration, step: string | undefined): Source {
  const time = table.columns.find(({ name }) => name === table.time)!;
  const isDaily = time.type === "DATE";
  const unused = { latitude: "", longitude: "", value: "", parameter: "", unit: "", name: "", valid: "", aqi: "" };
  const source = { ...unused, time: time.name, isDaily, step: findStep(step, isDaily), declaration };
  if (isDaily) {
    // When a date starts depends on the time zone of its site, which the view has.
    const views = { table: table.name, siteId: "site_id", start: "from_standard_time(day::timestamp, time_zone)" };
    const values = [{ column: "value", parameter: { column: "parameter" }, unit: { column: "unit" } }];
    return asDaily({ ...source, table: `${table.name}_daily`, timeSql: "day", values, views });
  }
  const { site, values, is_end_stamped, duration_s } = declaration;
  const start = is_end_stamped ? `(${instant(time)} - interval '${duration_s} seconds')` : instant(time);
  const views = { table: table.name, siteId: termSql(site), start };
  const timed = { ...source, table: table.name, timeSql: start, values, views };
  return (duration_s ?? 0) * 1000 >= DAY_MS ? asDaily(timed) : timed;
}

/** Returns the SQL that reads a time column as the views do: a time without a time zone is in UTC. */
export function instant({ name, type }: Column): string {
  return type === "TIMESTAMP WITH TIME ZONE" ? identifier(name) : `(${identifier(name)}::timestamp AT TIME ZONE 'UTC')`;
}

function termSql(term: Term): string {
  return "column" in term ? identifier(term.column) : literal(term.constant);
}

/** Returns whether the table can have positions. With views, its sites must be loaded to know whether it has any. */
export function isMappable({ views, latitude, longitude, value }: Source): boolean {
  return views !== undefined || [latitude, longitude, value].every(Boolean);
}

/** Returns whether the map shows the readings of a table with views as they are stored, because the views have no minutes. */
export function showsRaw({ views, step }: Source): boolean {
  return views !== undefined && step === "minute";
}

/** The pollutants that `aqi()` knows, and the units in which it expects them. Only tables without views need these. */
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
