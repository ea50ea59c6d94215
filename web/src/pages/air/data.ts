// The queries of the Air page. A site's reading is the mean of its rows in one step, or its latest row in the present.

import { select, type Row } from "../../api/select";
import type { Term } from "../../api/types";
import { identifier, literal } from "../../lib/sql";
import { unitSymbol, type Reading } from "../../map/readings";
import type { Place } from "../../map/view";
import type { Flags } from "./flags";
import { aqiPollutant, type Source, type Step } from "./source";

export const SITES_MAX = 10_000;
export const STEPS_MAX = 20_000;
const PARAMETERS_MAX = 200;
const HOUR_MS = 3_600_000;
/** A reading that is further in the future comes from a wrong clock, and says nothing about the present. */
const CLOCK_ERROR_MAX_MS = 600_000;

/** A quantity in one unit. Readings in different units are never combined. */
export interface Parameter {
  name: string;
  unit: string;
  /** Distinguishes this parameter from the table's others. */
  label: string;
  /** The column of its values, and the SQL that selects its rows. */
  column: string;
  conditions: string[];
  /** The SQL that selects its rows in the air-quality views, and among those the rows of its column. */
  viewCondition: string;
  variantCondition: string;
}

/** Everything that determines which readings are shown. */
export interface Selection {
  source: Source;
  parameter: Parameter;
  timeZone: string;
  flags: Flags;
}

export interface Site extends Place {
  /** The ID of a declared site, or else `LATITUDE,LONGITUDE`. */
  key: string;
  least: number;
  most: number;
  /** The time of the last reading, even a flagged one, or NaN if all are in the future. */
  lastSeen_ms: number;
}

/** `key` is a time in milliseconds or an hour of the day. */
export interface Point extends Reading {
  key: number;
}

export interface Overview {
  sites: Site[];
  /** The IDs of the declared sites that have readings but no coordinates. */
  unplaced: string[];
  /** The steps that have data, in order, with their means over all sites. */
  steps: (Point & { rows: number })[];
}

/** The readings of all sites in one step. */
export interface Frame {
  value: Float64Array;
  aqi: Float64Array;
}

export async function loadParameters(source: Source, signal: AbortSignal): Promise<Parameter[]> {
  const sqlOf = (term: Term | null, normalizer: string) => {
    if (!term || "constant" in term) return literal(term?.constant ?? "");
    return `${source.declaration ? normalizer : ""}(${identifier(term.column)}::text)`;
  };
  const ofColumns = source.values.map(async ({ column, parameter, unit }) => {
    const [nameSql, unitSql] = [sqlOf(parameter, "parameter_name"), `coalesce(${sqlOf(unit, "unit_name")}, '')`];
    const choice = (name: string, storedUnit: string) => ({
      ...{ column, name, storedUnit },
      ofName: "column" in parameter ? [`${nameSql} = ${literal(name)}`] : [],
      ofUnit: unit && "column" in unit ? [`${unitSql} = ${literal(storedUnit)}`] : [],
    });
    if ("constant" in parameter && (!unit || "constant" in unit))
      return [choice(parameter.constant, unit?.constant ?? "")];
    const sql = `SELECT DISTINCT ${nameSql} AS name, ${unitSql} AS unit FROM ${identifier(source.table)}
      WHERE ${nameSql} IS NOT NULL ORDER BY 1, 2 LIMIT ${PARAMETERS_MAX}`;
    return select(sql, "UTC", signal, (row) => choice(row.text(0), row.text(1)));
  });
  const choices = (await Promise.all(ofColumns)).flat();
  return choices.map(({ column, name, storedUnit, ofName, ofUnit }) => {
    const namesakes = choices.filter((other) => other.name === name);
    const hasOtherUnits = namesakes.some((other) => other.storedUnit !== storedUnit);
    const hasTwin = namesakes.some((other) => other.storedUnit === storedUnit && other.column !== column);
    return {
      ...{ name, column, unit: unitSymbol(storedUnit) },
      label: hasTwin ? `${name} (${column})` : hasOtherUnits ? `${name} (${storedUnit || "no unit"})` : name,
      conditions: [...ofName, ...(hasOtherUnits ? ofUnit : [])],
      viewCondition: `parameter = ${literal(name)}${hasOtherUnits && storedUnit ? ` AND unit = ${literal(storedUnit)}` : ""}`,
      variantCondition: hasTwin ? `variant = ${literal(column)}` : "true",
    };
  });
}

export async function loadOverview(selection: Selection, now_ms: number, signal: AbortSignal): Promise<Overview> {
  const { source, timeZone } = selection;
  const { time, site, keyOf, value, step, reading, all, unflagged } = clauses(selection);
  const name = source.name ? `min(${identifier(source.name)})::text` : "''";
  const lastSeen = epoch(`max(${time}) FILTER (WHERE ${time} < ${timestamp(now_ms + CLOCK_ERROR_MAX_MS)})`);
  const loadSteps = (from: string) =>
    select(
      `SELECT ${step(source.step)}, ${reading}, count(*) ${from}
      GROUP BY 1 ORDER BY 1 DESC LIMIT ${STEPS_MAX}`,
      timeZone,
      signal,
      (row) => ({ ...point(row, 1000), rows: row.number(3) }),
    );
  const [found, places, steps] = await Promise.all([
    select(
      `SELECT ${name}, min(${value}), max(${value}), ${lastSeen}, ${site} ${all}
      GROUP BY ${groups(site, 5)} ORDER BY ${groups(site, 5)} LIMIT ${SITES_MAX}`,
      timeZone,
      signal,
      (row) => ({
        ...{ key: keyOf(row, 4), least: row.number(1), most: row.number(2), lastSeen_ms: row.number(3) * 1000 },
        place: source.declaration ? undefined : place(row, 4, row.text(0)),
      }),
    ),
    source.declaration && loadDeclaredSites(source, signal),
    // If everything is flagged, the sites are still shown, so that their flags can be removed.
    loadSteps(unflagged).then((steps) => (steps.length === 0 ? loadSteps(all) : steps)),
  ]);
  const [sites, unplaced]: [Site[], string[]] = [[], []];
  for (const { place, ...site } of found) {
    const located = place ?? places?.get(site.key);
    if (located) sites.push({ ...site, ...located });
    else unplaced.push(site.key);
  }
  return { sites, unplaced, steps: steps.reverse() };
}

async function loadDeclaredSites({ views }: Source, signal: AbortSignal): Promise<Map<string, Place>> {
  const sql = `SELECT site_id, site_name, latitude, longitude FROM ${identifier(`${views!.table}_sites`)}
    WHERE latitude IS NOT NULL AND longitude IS NOT NULL`;
  const entry = (row: Row) => [row.text(0), place(row, 2, row.text(1) || row.text(0))] as const;
  return new Map(await select(sql, "UTC", signal, entry));
}

function place(row: Row, column: number, name: string): Place {
  const [latitude, longitude] = [row.number(column), row.number(column + 1)];
  return { latitude, longitude, name: name.trim() || `${latitude}, ${longitude}` };
}

/** Loads the frames of the steps from `start` up to, but excluding, `end`. */
export async function loadFrames(
  selection: Selection,
  { sites, steps }: Overview,
  [start, end]: [number, number],
  signal: AbortSignal,
): Promise<Frame[]> {
  const { time, site, step, reading, unflagged } = clauses(selection);
  const bound = (operator: string, index: number) =>
    steps[index] ? `AND ${time} ${operator} ${timestamp(steps[index].key)}` : "";
  const unknown = () => new Float64Array(sites.length).fill(NaN);
  const frames = new Map(steps.slice(start, end).map(({ key }) => [key, { value: unknown(), aqi: unknown() }]));
  const indexOf = selection.source.declaration ? indexById(sites, 3) : indexByPosition(sites, 3);

  const sql = `SELECT ${step(selection.source.step)}, ${reading}, ${site} ${unflagged}
    ${bound(">=", start)} ${bound("<", end)} GROUP BY 1, ${groups(site, 4)}`;
  await select(sql, selection.timeZone, signal, (row) => {
    const frame = frames.get(row.number(0) * 1000);
    const site = indexOf(row);
    if (!frame || site === undefined) return;
    frame.value[site] = row.number(1);
    frame.aqi[site] = row.number(2);
  });
  return [...frames.values()];
}

function indexById(sites: Site[], column: number) {
  const indexes = new Map(sites.map(({ key }, index) => [key, index]));
  return (row: Row) => indexes.get(row.text(column));
}

/** Formatting the coordinates of every row as a key would delay playback. */
function indexByPosition(sites: Site[], column: number) {
  const indexes = new Map<number, Map<number, number>>(sites.map((site) => [site.latitude, new Map()]));
  sites.forEach((site, index) => indexes.get(site.latitude)!.set(site.longitude, index));
  return (row: Row) => indexes.get(row.number(column))?.get(row.number(column + 1));
}

/** The last reading of a site. If it is flagged, its numbers are NaN. */
export interface Latest extends Reading {
  time_ms: number;
  /** The ID of the site in the air-quality views, unless that is its key or the table has none. */
  siteId: string;
}

/** Loads the last reading of each site that has one since `from_ms`, by the key of the site. */
export async function loadLatest(
  selection: Selection,
  [from_ms, now_ms]: [number, number],
  signal: AbortSignal,
): Promise<Map<string, Latest>> {
  const { time, site, keyOf, value, readingBy, all, unflagged } = clauses(selection);
  const last = (sql: string) => `last_value(${sql} ORDER BY ${time}, ${value})`;
  const { views, declaration } = selection.source;
  const siteId = views && !declaration ? last(`${views.siteId}::text`) : "''";
  const load = (from: string) =>
    select(
      `SELECT ${epoch(`max(${time})`)}, ${readingBy(last)}, ${siteId}, ${site} ${from}
      AND ${time} >= ${timestamp(from_ms)} AND ${time} < ${timestamp(now_ms + CLOCK_ERROR_MAX_MS)}
      GROUP BY ${groups(site, 5)} LIMIT ${SITES_MAX}`,
      selection.timeZone,
      signal,
      (row): [string, Latest] => [
        keyOf(row, 4),
        { time_ms: row.number(0) * 1000, value: row.number(1), aqi: row.number(2), siteId: row.text(3) },
      ],
    );
  const latest = new Map(await load(all));
  if (unflagged === all) return latest;
  // This query is the second, so that a reading that arrives between the two does not appear to be flagged.
  const kept = new Map(await load(unflagged));
  for (const [key, reading] of latest) {
    const other = kept.get(key);
    latest.set(key, other && other.time_ms >= reading.time_ms ? other : { ...reading, value: NaN, aqi: NaN });
  }
  return latest;
}

/** Loads the indexes that the public page shows, by site ID, for the sites with a reading of at most this age. */
export async function loadIndexes({ source, parameter }: Selection, age_ms: number, signal: AbortSignal) {
  // An hour is dated by its start.
  const hours = Math.ceil(age_ms / HOUR_MS) + 1;
  const sql = `SELECT site_id, aqi FROM ${identifier(`${source.table}_current_aqi`)}(hours => ${hours})
    WHERE ${parameter.viewCondition} AND aqi IS NOT NULL`;
  return new Map(await select(sql, "UTC", signal, (row) => [row.text(0), row.number(1)] as const));
}

/** The mean of a site's readings in one step, flagged or not. */
export interface SeriesPoint {
  key: number;
  value: number;
  /** The mean without the flagged readings, or NaN. */
  unflagged: number;
  /** The starts of the first and the last reading. */
  first_ms: number;
  last_ms: number;
}

/** Loads the readings of a site in a range of time, whose limits may be infinite. */
export async function loadSeries(
  selection: Selection,
  site: Site,
  [from_ms, to_ms]: [number, number],
  stepName: Step,
  signal: AbortSignal,
): Promise<SeriesPoint[]> {
  const { source, timeZone } = selection;
  const { time, value, step, ofSite, all, unflagged } = clauses(selection);
  const bound = (operator: string, ms: number) => (isFinite(ms) ? `AND ${time} ${operator} ${timestamp(ms)}` : "");
  const start = source.views?.start ?? time;
  const load = (from: string) =>
    select(
      `SELECT ${step(stepName)}, avg(${value}), ${epoch(`min(${start})`)}, ${epoch(`max(${start})`)} ${from}
      AND ${ofSite(site)} ${bound(">=", from_ms)} ${bound("<", to_ms)} GROUP BY 1 ORDER BY 1 DESC LIMIT ${STEPS_MAX}`,
      timeZone,
      signal,
      (row) => ({
        ...{ key: row.number(0) * 1000, value: row.number(1) },
        ...{ first_ms: row.number(2) * 1000, last_ms: row.number(3) * 1000 },
      }),
    );
  const [points, kept] = await Promise.all([load(all), unflagged === all ? undefined : load(unflagged)]);
  const means = new Map((kept ?? points).map(({ key, value }) => [key, value]));
  return points.reverse().map((point) => ({ ...point, unflagged: means.get(point.key) ?? NaN }));
}

export interface SiteDetails {
  /** The IDs that the views and flags use for the site. Several may be at one position. */
  ids: string[];
  /** Keyed by the wall-clock time of their start. */
  days: (Point & { isIncomplete?: boolean })[];
  /** The means by hour of the day. */
  hours: Point[];
  /** Describes days and hours that come from the table's views. Otherwise they are means in the session time zone. */
  official?: { timeZone: string; statistic: string; hoursMin: number };
}

export async function loadSite(selection: Selection, site: Site, signal: AbortSignal): Promise<SiteDetails> {
  const { time, reading, all, ofSite } = clauses(selection);
  const { views, declaration } = selection.source;
  if (views) {
    const sql = `SELECT DISTINCT ${views.siteId} ${all} AND ${ofSite(site)} LIMIT ${SITES_MAX}`;
    const ids = declaration ? [site.key] : await select(sql, "UTC", signal, (row) => row.text(0));
    if (ids.length > 0) return loadViews(views.table, selection.parameter, ids, signal);
  }
  const meansBy = async (key: string) => {
    const sql = `SELECT ${key}, ${reading} ${all} AND ${ofSite(site)} GROUP BY 1 ORDER BY 1 DESC LIMIT ${STEPS_MAX}`;
    return (await select(sql, selection.timeZone, signal, (row) => point(row, 1))).reverse();
  };
  const [days, hours] = await Promise.all([
    meansBy(`${time}::date`),
    meansBy(`extract(hour FROM ${time}::timestamptz)`),
  ]);
  return { ids: [], days, hours };
}

/** Loads the days and hours of some sites from the air-quality views of `table`. */
async function loadViews(table: string, parameter: Parameter, ids: string[], signal: AbortSignal) {
  const run = <T>(sql: string, convert: (row: Row) => T) => select(sql, "UTC", signal, convert);
  const [sites, hourly, daily] = ["sites", "hourly", "daily"].map((suffix) => identifier(`${table}_${suffix}`));
  const ofSite = `WHERE site_id IN (${ids.map(literal)})`;
  const ofSeries = `${ofSite} AND ${parameter.viewCondition} AND ${parameter.variantCondition} AND value IS NOT NULL`;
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
  const official = { timeZone: timeZone || "UTC", statistic: days[0]?.statistic ?? "mean", hoursMin };
  return { ids, days: days.reverse(), hours, official };
}

function clauses({ source, parameter, flags }: Selection) {
  const { timeSql: time, views, declaration } = source;
  const float = (name: string) => `try_cast(${identifier(name)} AS float8)`;
  const value = `${identifier(parameter.column)}::float8`;
  const site = declaration ? [views!.siteId] : [float(source.latitude), float(source.longitude)];
  const pollutant = aqiPollutant(parameter.name, parameter.unit);
  const readingBy = (aggregate: (sql: string) => string) => {
    const computed = pollutant ? `aqi(${literal(pollutant)}, ${aggregate(value)}, '2024')` : "NULL::float8";
    return `${aggregate(value)}, ${source.aqi ? aggregate(float(source.aqi)) : computed}`;
  };
  const conditions = [
    ...(declaration
      ? [`${site[0]} IS NOT NULL`, `${value} BETWEEN -1e308 AND 1e308`]
      : [`${site[0]} BETWEEN -90 AND 90`, `${site[1]} BETWEEN -180 AND 180`, `${value} IS NOT NULL`]),
    `${time} IS NOT NULL`,
    ...(source.valid ? [`${identifier(source.valid)} IS NOT FALSE`] : []),
    ...parameter.conditions,
  ];
  const from = (table: string) => `FROM ${table} WHERE ${conditions.join(" AND ")}`;
  const all = from(identifier(source.table));
  // A table of dates is read through `TABLE_daily`, which has applied the flags.
  const hasFlags = flags.rules.length > 0 && source.table === views?.table;
  return {
    ...{ time, value, site, readingBy, all },
    reading: readingBy((sql) => `avg(${sql})`),
    step: (step: Step) => `extract(epoch FROM date_trunc('${step}', ${time}::timestamptz))`,
    /** Like `all`, the FROM and WHERE clauses of the readings. It equals `all` if no flags apply. */
    unflagged: hasFlags
      ? from(`${identifier(`${source.table}_unflagged`)}(parameter => ${literal(parameter.name)})`)
      : all,
    ofSite: ({ key, latitude, longitude }: Site) =>
      declaration ? `${site[0]}::text = ${literal(key)}` : `${site[0]} = ${latitude} AND ${site[1]} = ${longitude}`,
    /** Returns the key of the site whose columns start at `column`. */
    keyOf: (row: Row, column: number) => site.map((_, part) => row.text(column + part)).join(),
  };
}

/** Returns the positions of the columns of a site in a select list, given that of the first. */
function groups(site: string[], first: number): string {
  return site.map((_, part) => first + part).join();
}

function epoch(sql: string): string {
  return `extract(epoch FROM (${sql})::timestamptz)`;
}

function timestamp(ms: number): string {
  return `to_timestamp(${Math.floor(ms / 1000)})`;
}

function point(row: Row, keyFactor: number): Point {
  return { key: row.number(0) * keyFactor, value: row.number(1), aqi: row.number(2) };
}
