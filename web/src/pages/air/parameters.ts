// Finds the parameters that the Air page offers, and the SQL for their stored readings. The node describes those of a
// network. Any other table has the columns of its `Source`.

import { read } from "../../api/networks";
import { rules } from "../../api/rules";
import { select } from "../../api/select";
import { identifier, literal } from "../../lib/sql";
import { unitSymbol } from "../../map/readings";
import type { Source } from "./source";

const PARAMETERS_MAX = 200;

/** The stored readings of a parameter in one table, as SQL. */
export interface Scan {
  table: string;
  condition: string;
  /** The ID of a site. Without it, a site is a position. */
  site_id: string | null;
  /** The name, latitude and longitude, unless only the views know them. */
  place: [string, string, string] | null;
  /** The time or the date by which readings are grouped, and the instant at which they start. */
  time: string;
  start: string;
  value: string;
  /** The US AQI that the publisher has computed. */
  index: string | null;
  /** The conditions for alternative readings, the preferred ones first. They are never averaged. */
  variants: string[];
  /** The queries over all time that summaries answer. The node's `History` describes their columns. */
  history: { sites: string; hours: string } | null;
}

/** A quantity in one unit. Readings in different units are never combined. */
interface Description {
  name: string;
  unit: string;
  /** Whether all its readings are known to last a day or longer. */
  is_daily: boolean;
  /** Whether the checked hours are the stored readings, apart from flags. */
  is_final: boolean;
  /** Whether the value of a period is the sum of its parts. */
  is_additive: boolean;
  /** See `meanSql`. */
  mean: string;
  /** The SQL that selects its rows in the air-quality views. */
  view_condition: string;
  /** In order of precedence. */
  scans: Scan[];
  /** The means of several hours that the publisher's own index rates. */
  published: Scan | null;
}

export interface Parameter extends Description {
  /** Distinguishes this parameter from the table's others. */
  label: string;
  /** The name of which `unit` is the symbol. */
  storedUnit: string;
}

export async function loadParameters(source: Source, signal: AbortSignal): Promise<Parameter[]> {
  const all = await (source.network
    ? read<Description[]>("parameters", source.table, {}, signal)
    : describeColumns(source, signal));
  return all.map((parameter) => {
    const { name, unit } = parameter;
    const hasOtherUnits = all.some((other) => other.name === name && other !== parameter);
    const label = hasOtherUnits ? `${name} (${unit || "no unit"})` : name;
    return { ...parameter, label, storedUnit: unit, unit: unitSymbol(unit, rules.unit_symbols) };
  });
}

/** Returns the SQL that averages `value` as the kind of the parameter requires. `filter` is a FILTER clause. */
export function meanSql({ mean }: Parameter, value: string, filter = ""): string {
  return mean.replace(/\$value|\$filter/g, (name) => (name === "$value" ? value : filter));
}

async function describeColumns(source: Source, signal: AbortSignal): Promise<Description[]> {
  const table = identifier(source.table);
  const nameSql = textOr(source.parameter, source.value);
  const unitSql = `coalesce(${textOr(source.unit, "")}, '')`;
  let found = [{ name: source.value, unit: "" }];
  if (source.parameter || source.unit) {
    const sql = `SELECT DISTINCT ${nameSql} AS name, ${unitSql} AS unit FROM ${table} WHERE ${nameSql} IS NOT NULL
      ORDER BY 1, 2 LIMIT ${PARAMETERS_MAX}`;
    found = await select(sql, "UTC", signal, (row) => ({ name: row.text(0), unit: row.text(1) }));
  }
  const time = source.time ? identifier(source.time) : "to_timestamp(0)";
  const value = `${identifier(source.value)}::float8`;
  const isReading = `${float(source.latitude)} BETWEEN -90 AND 90 AND ${float(source.longitude)} BETWEEN -180 AND 180
    AND ${value} IS NOT NULL ${source.valid && `AND ${identifier(source.valid)} IS NOT FALSE`}`;
  return found.map(({ name, unit }) => {
    const scan: Scan = {
      ...{ table, time, value, start: time, site_id: null, variants: [], history: null },
      condition: `${isReading} AND ${nameSql} = ${literal(name)} AND ${unitSql} = ${literal(unit)}`,
      place: [source.name ? identifier(source.name) : "''", float(source.latitude), float(source.longitude)],
      index: source.aqi ? float(source.aqi) : null,
    };
    return {
      ...{ name, unit, is_daily: false, is_final: true, is_additive: false },
      ...{ mean: "avg($value) $filter", view_condition: "", scans: [scan], published: null },
    };
  });
}

function textOr(column: string, constant: string): string {
  return column ? `${identifier(column)}::text` : literal(constant);
}

function float(column: string): string {
  return `try_cast(${identifier(column)} AS float8)`;
}
