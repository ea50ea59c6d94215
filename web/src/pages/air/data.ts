// The queries of the Air page. A site is a pair of coordinates, and a reading is the mean of its rows in one step.

import { runQuery } from "../../api/query";
import { identifier, literal } from "../../lib/sql";
import { aqiPollutant, unitSymbol, type Source } from "./source";

export const SITES_MAX = 10_000;
export const STEPS_MAX = 20_000;
const PARAMETERS_MAX = 200;
/** The value columns that the air-quality views summarise, and the column that identifies a site in their table. */
const SITE_ID_BY_VALUE = new Map([
  ["value", "site_id"],
  ["concentration", "full_aqs_id"],
  ["raw_concentration", "full_aqs_id"],
]);

/** A quantity in one unit. Readings in different units are never combined. */
export interface Parameter {
  name: string;
  unit: string;
  /** Distinguishes this parameter from the table's others. */
  label: string;
  /** The text in the unit column, if the table has this name in several units. */
  storedUnit?: string;
}

/** Everything that determines which readings are shown. */
export interface Selection {
  source: Source;
  /** The value of the parameter column, or the name of the value column if there is none. */
  parameter: Parameter;
  timeZone: string;
}

export interface Site {
  latitude: number;
  longitude: number;
  name: string;
  least: number;
  most: number;
}

/** Either number is NaN if it is unknown. */
export interface Reading {
  value: number;
  aqi: number;
}

/** `key` is a time in milliseconds or an hour of the day. */
export interface Point extends Reading {
  key: number;
}

export interface Overview {
  sites: Site[];
  /** The steps that have data, in order, with their means over all sites. */
  steps: (Point & { rows: number })[];
}

/** The readings of all sites in one step. */
export interface Frame {
  value: Float64Array;
  aqi: Float64Array;
}

export async function loadParameters(source: Source, signal: AbortSignal): Promise<Parameter[]> {
  if (!source.parameter && !source.unit) return [{ name: source.value, unit: "", label: source.value }];
  const name = source.parameter ? `${identifier(source.parameter)}::text` : literal(source.value);
  const unit = source.unit ? unitText(source) : "''";
  const sql = `SELECT DISTINCT ${name} AS name, ${unit} AS unit FROM ${identifier(source.table)}
    WHERE ${name} IS NOT NULL ORDER BY 1, 2 LIMIT ${PARAMETERS_MAX}`;
  const rows = await select(sql, "UTC", signal, (row) => ({ name: row.text(0), storedUnit: row.text(1) }));
  return rows.map(({ name, storedUnit }) => {
    const parameter = { name, unit: unitSymbol(storedUnit), label: name };
    const isUnique = rows.filter((other) => other.name === name).length === 1;
    return isUnique ? parameter : { ...parameter, storedUnit, label: `${name} (${storedUnit || "no unit"})` };
  });
}

function unitText(source: Source): string {
  return `coalesce(${identifier(source.unit)}::text, '')`;
}

export async function loadOverview(selection: Selection, signal: AbortSignal): Promise<Overview> {
  const { source, timeZone } = selection;
  const { position, value, step, reading, from } = clauses(selection);
  const name = source.name ? `min(${identifier(source.name)})::text` : "''";
  const [sites, steps] = await Promise.all([
    select(
      `SELECT ${position}, ${name}, min(${value}), max(${value}) ${from}
      GROUP BY 1, 2 ORDER BY 1, 2 LIMIT ${SITES_MAX}`,
      timeZone,
      signal,
      (row) => {
        const [latitude, longitude] = [row.number(0), row.number(1)];
        const name = row.text(2).trim() || `${latitude}, ${longitude}`;
        return { latitude, longitude, name, least: row.number(3), most: row.number(4) };
      },
    ),
    select(
      `SELECT ${step}, ${reading}, count(*) ${from} GROUP BY 1 ORDER BY 1 DESC LIMIT ${STEPS_MAX}`,
      timeZone,
      signal,
      (row) => ({ ...point(row, 1000), rows: row.number(3) }),
    ),
  ]);
  return { sites, steps: steps.reverse() };
}

/** Loads the frames of the steps from `start` up to, but excluding, `end`. */
export async function loadFrames(
  selection: Selection,
  { sites, steps }: Overview,
  [start, end]: [number, number],
  signal: AbortSignal,
): Promise<Frame[]> {
  const { time, position, step, reading, from } = clauses(selection);
  const bound = (operator: string, index: number) =>
    steps[index] ? `AND ${time} ${operator} to_timestamp(${steps[index].key / 1000})` : "";
  const unknown = () => new Float64Array(sites.length).fill(NaN);
  const frames = new Map(steps.slice(start, end).map(({ key }) => [key, { value: unknown(), aqi: unknown() }]));
  const siteIndexes = new Map<number, Map<number, number>>(sites.map((site) => [site.latitude, new Map()]));
  sites.forEach((site, index) => siteIndexes.get(site.latitude)!.set(site.longitude, index));

  const sql = `SELECT ${step}, ${position}, ${reading} ${from}
    ${bound(">=", start)} ${bound("<", end)} GROUP BY 1, 2, 3`;
  await select(sql, selection.timeZone, signal, (row) => {
    const frame = frames.get(row.number(0) * 1000);
    const site = siteIndexes.get(row.number(1))?.get(row.number(2));
    if (!frame || site === undefined) return;
    frame.value[site] = row.number(3);
    frame.aqi[site] = row.number(4);
  });
  return [...frames.values()];
}

export interface SiteDetails {
  series: Point[];
  /** Keyed by the wall-clock time of their start. */
  days: (Point & { isIncomplete?: boolean })[];
  /** The means by hour of the day. */
  hours: Point[];
  /** Describes days and hours that come from the table's views. Otherwise they are means in the session time zone. */
  official?: { timeZone: string; statistic: string; hoursMin: number };
}

export async function loadSite(selection: Selection, site: Site, signal: AbortSignal): Promise<SiteDetails> {
  const { time, position, step, reading, from } = clauses(selection);
  const [latitude, longitude] = position;
  const rows = `${from} AND ${latitude} = ${site.latitude} AND ${longitude} = ${site.longitude}`;
  const meansBy = async (key: string, factor: number) => {
    const sql = `SELECT ${key}, ${reading} ${rows} GROUP BY 1 ORDER BY 1 DESC LIMIT ${STEPS_MAX}`;
    return (await select(sql, selection.timeZone, signal, (row) => point(row, factor))).reverse();
  };
  const [series, fromViews] = await Promise.all([meansBy(step, 1000), loadViews(selection, rows, signal)]);
  if (fromViews) return { series, ...fromViews };
  const [days, hours] = await Promise.all([
    meansBy(`${time}::date`, 1),
    meansBy(`extract(hour FROM ${time}::timestamptz)`, 1),
  ]);
  return { series, days, hours };
}

/** Loads the days and hours of the site that the clause `rows` selects, if the table has air-quality views. */
async function loadViews({ source, parameter }: Selection, rows: string, signal: AbortSignal) {
  const run = <T>(sql: string, convert: (row: Row) => T) => select(sql, "UTC", signal, convert);
  const names = ["sites", "hourly", "daily"].map((suffix) => `${source.declared ?? source.table}_${suffix}`);
  const id = SITE_ID_BY_VALUE.get(source.value);
  const views = id && source.parameter === "parameter" ? await run("SHOW VIEWS", (row) => row.text(0)) : [];
  if (!names.every((name) => views.includes(name))) return undefined;

  const [sites, hourly, daily] = names.map(identifier);
  const ids = await run(`SELECT DISTINCT ${id} ${rows} LIMIT ${SITES_MAX}`, (row) => literal(row.text(0)));
  if (ids.length === 0) return undefined;
  const ofSite = `WHERE site_id IN (${ids})`;
  const unit = parameter.storedUnit ? `AND unit = ${literal(parameter.storedUnit)}` : "";
  const ofSeries = `${ofSite} AND parameter = ${literal(parameter.name)} ${unit} AND value IS NOT NULL`;
  const [[timeZone = ""], hours] = await Promise.all([
    run(`SELECT min(time_zone) FROM ${sites} ${ofSite}`, (row) => row.text(0)),
    run(`SELECT hour(local_time), avg(value), NULL::float8 FROM ${hourly} ${ofSeries} GROUP BY 1`, (row) =>
      point(row, 1),
    ),
  ]);
  // A day needs three quarters of its hours. Some datasets have only every second hour.
  const hoursMin = hours.length === 12 && hours.every(({ key }) => key % 2 === hours[0]!.key % 2) ? 9 : 18;
  const days = await run(
    `SELECT DISTINCT ON (day) day, value, aqi, complete::int, statistic FROM ${daily}(hours_min => ${hoursMin})
    ${ofSeries} ORDER BY day DESC, complete DESC, value DESC LIMIT ${STEPS_MAX}`,
    (row) => ({ ...point(row, 1), isIncomplete: !row.number(3), statistic: row.text(4) }),
  );
  return { days: days.reverse(), hours, official: { timeZone, statistic: days[0]?.statistic ?? "mean", hoursMin } };
}

function clauses({ source, parameter }: Selection) {
  const float = (name: string) => `${identifier(name)}::float8`;
  const [time, value] = [identifier(source.time), float(source.value)];
  const position = [float(source.latitude), float(source.longitude)] as const;
  const pollutant = aqiPollutant(parameter.name, parameter.unit);
  const computed = pollutant ? `aqi(${literal(pollutant)}, avg(${value}), '2024')` : "NULL::float8";
  const conditions = [
    `${position[0]} BETWEEN -90 AND 90`,
    `${position[1]} BETWEEN -180 AND 180`,
    `${time} IS NOT NULL`,
    `${value} IS NOT NULL`,
    ...(source.valid ? [`${identifier(source.valid)} IS NOT FALSE`] : []),
    ...(source.parameter ? [`${identifier(source.parameter)}::text = ${literal(parameter.name)}`] : []),
    ...(parameter.storedUnit === undefined ? [] : [`${unitText(source)} = ${literal(parameter.storedUnit)}`]),
  ];
  return {
    time,
    value,
    position,
    step: `extract(epoch FROM date_trunc('${source.step}', ${time}::timestamptz))`,
    reading: `avg(${value}), ${source.aqi ? `avg(${float(source.aqi)})` : computed}`,
    from: `FROM ${identifier(source.table)} WHERE ${conditions.join(" AND ")}`,
  };
}

/** The current row of a result. */
interface Row {
  text(column: number): string;
  number(column: number): number;
}

function point(row: Row, keyFactor: number): Point {
  return { key: row.number(0) * keyFactor, value: row.number(1), aqi: row.number(2) };
}

async function select<T>(sql: string, timeZone: string, signal: AbortSignal, convert: (row: Row) => T): Promise<T[]> {
  const { rows, columns } = await runQuery(sql, { timeZone, signal });
  let index = 0;
  const row: Row = { text: (at) => columns[at]!.text(index) ?? "", number: (at) => columns[at]!.number(index) };
  const converted: T[] = [];
  for (; index < rows; index++) converted.push(convert(row));
  return converted;
}
