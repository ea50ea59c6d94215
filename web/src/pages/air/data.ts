// The queries of the Air page that aggregate the stored rows, which the nodes do in parallel. A site's reading is the
// mean of its rows in one step, or its latest row in the present. `views.ts` has the queries of checked values.

import { rules } from "../../api/rules";
import { select, type Row } from "../../api/select";
import type { Network } from "../../api/types";
import { literal } from "../../lib/sql";
import type { Reading } from "../../map/readings";
import type { Place } from "../../map/view";
import type { Rule } from "./flags";
import { meanSql, type Parameter, type Scan } from "./parameters";
import type { Source, Step } from "./source";

export const SITES_MAX = 10_000;
export const STEPS_MAX = 20_000;

/** Everything that determines which readings are shown. */
export interface Selection {
  source: Source;
  parameter: Parameter;
  timeZone: string;
  flags: Rule[];
  /** The name of the index, such as `us`. */
  index: string;
}

export interface Site extends Place {
  /** The ID of the site in the air-quality views, or else `LATITUDE,LONGITUDE`. */
  key: string;
  /** An empty string for the default status. */
  status: string;
  least: number;
  most: number;
  /** The time of the last reading, even a flagged one, or NaN if all are in the future. */
  lastSeen_ms: number;
  /** The number of its rows in the table, and the time of the first. */
  rows: number;
  first_ms: number;
}

/** `key` is a time in milliseconds or an hour of the day. */
export interface Point extends Reading {
  key: number;
}

export interface Overview {
  sites: Site[];
  /** The IDs of the sites that have readings but no coordinates. */
  unplaced: string[];
  /** The steps that have data, in order, with rough means of their raw readings in the table that has most. */
  steps: (Point & { rows: number })[];
}

/** The readings of all sites in one step. The maps are keyed by the index of a site. */
export interface Frame {
  value: Float64Array;
  aqi: Float64Array;
  /** The status in the views of each site that has readings but no usable value. */
  reasons: Map<number, string>;
  /** The sites that stood elsewhere than they do now. */
  moved: Map<number, Place>;
}

export function emptyFrame(sites: Site[]): Frame {
  const unknown = () => new Float64Array(sites.length).fill(NaN);
  return { value: unknown(), aqi: unknown(), reasons: new Map(), moved: new Map() };
}

/** Runs a query on each table, and joins the results in order of precedence. */
async function scanAll<T>(selection: Selection, load: (clauses: Clauses) => Promise<T[]>): Promise<T[]> {
  return (await Promise.all(scansOf(selection).map((scan) => load(clauses(selection, scan))))).flat();
}

/** Loads the totals of each site and position. */
async function loadStoredSites(
  { time, value, all, place, site_id, history }: Clauses,
  timeZone: string,
  now_ms: number,
  signal: AbortSignal,
) {
  const name = place ? `min(${place[0]})::text` : "''";
  const position = place?.slice(1) ?? ["NULL::float8", "NULL::float8 AS east"];
  const keys = site_id ? [...position, site_id] : position;
  const grouping = place ? groups(keys, 5) : "7";
  const load = (sql: string) =>
    select(`${sql} ORDER BY ${grouping} LIMIT ${SITES_MAX}`, timeZone, signal, (row) => ({
      ...{ least: row.number(1), most: row.number(2), lastSeen_ms: row.number(3) * 1000 },
      ...{ name: row.text(0), latitude: row.number(4), longitude: row.number(5) },
      key: site_id ? row.text(6) : `${row.text(4)},${row.text(5)}`,
      ...{ rows: row.number(4 + keys.length), first_ms: row.number(5 + keys.length) * 1000 },
    }));
  if (history) {
    return load(`SELECT '', low, high, ${epoch("last_start")}, ${position}, site_id, row_count, ${epoch("first_start")}
      FROM (${history.sites}) AS sites`);
  }
  const loadRows = (last: string) =>
    load(`SELECT ${name}, min(${value}), max(${value}), ${epoch(last)}, ${keys}, count(*), ${epoch(`min(${time})`)}
      ${all} GROUP BY ${grouping}`);
  // A result that does not depend on the clock can be cached.
  const sites = await loadRows(`max(${time})`);
  const end_ms = now_ms + rules.clock_lead_max_ms;
  const isAhead = sites.some(({ lastSeen_ms }) => lastSeen_ms >= end_ms);
  return isAhead ? loadRows(`max(${time}) FILTER (WHERE ${time} < ${timestamp(end_ms)})`) : sites;
}

/** Loads the latest steps that have readings. Summaries have no minutes. */
function loadSteps(
  { step, reading, readingBy, all, history }: Clauses,
  { source, timeZone }: Selection,
  signal: AbortSignal,
) {
  const sql =
    history && source.step !== "minute"
      ? `SELECT ${step(source.step, "start")}, ${readingBy(() => "sum(mean * weight) / sum(weight)")}, sum(weight)
        FROM (${history.hours}) AS hours`
      : `SELECT ${step(source.step)}, ${reading}, count(*) ${all}`;
  const convert = (row: Row) => ({ ...point(row, 1000), rows: row.number(3) });
  return select(`${sql} GROUP BY 1 ORDER BY 1 DESC LIMIT ${STEPS_MAX}`, timeZone, signal, convert);
}

export async function loadOverview(selection: Selection, now_ms: number, signal: AbortSignal): Promise<Overview> {
  const { source, timeZone } = selection;
  const { network } = source;
  const [found, described, parts] = await Promise.all([
    scanAll(selection, (clauses) => loadStoredSites(clauses, timeZone, now_ms, signal)),
    network && loadDescriptions(network, signal),
    scanAll(selection, (clauses) => loadSteps(clauses, selection, signal)),
  ]);
  // A site whose readings have several positions is where it was last.
  const byKey = new Map<string, (typeof found)[number]>();
  for (const site of found) {
    const other = byKey.get(site.key);
    const latest = !other || site.lastSeen_ms > (other.lastSeen_ms || -Infinity) ? site : other;
    const first_ms = Math.min(site.first_ms, other?.first_ms ?? Infinity);
    const least = Math.min(site.least, other?.least ?? Infinity);
    const most = Math.max(site.most, other?.most ?? -Infinity);
    byKey.set(site.key, { ...latest, least, most, first_ms, rows: site.rows + (other?.rows ?? 0) });
  }

  const sites: Site[] = [];
  const unplaced: string[] = [];
  for (const site of [...byKey.values()].slice(0, SITES_MAX)) {
    const description = described?.get(site.key);
    const { latitude, longitude } = description && isPosition(description) ? description : site;
    const name = (description?.name || site.name).trim() || (network ? site.key : `${latitude}, ${longitude}`);
    const placed = { ...site, name, latitude, longitude, status: description?.status ?? "" };
    if (isPosition(placed)) sites.push(placed);
    else unplaced.push(site.key);
  }
  return { sites, unplaced, steps: firstOfEachStep(parts.sort((a, b) => b.rows - a.rows)) };
}

/** Returns the first point of each of the latest steps, in order of time. */
function firstOfEachStep<T extends { key: number }>(points: T[]): T[] {
  const byKey = new Map(points.toReversed().map((point) => [point.key, point]));
  return [...byKey.values()].sort((a, b) => a.key - b.key).slice(-STEPS_MAX);
}

function isPosition({ latitude, longitude }: Place): boolean {
  return Math.abs(latitude) <= 90 && Math.abs(longitude) <= 180;
}

/** Loads the name, position and status that the views give each site now, by its ID. */
async function loadDescriptions({ sites_view }: Network, signal: AbortSignal) {
  const sql = `SELECT site_id, site_name, latitude, longitude,
    nullif(site_status::text, ${literal(rules.statuses[0]!.name)}) FROM ${sites_view}`;
  const entry = (row: Row) =>
    [
      row.text(0),
      { name: row.text(1), latitude: row.number(2), longitude: row.number(3), status: row.text(4) },
    ] as const;
  return new Map(await select(sql, "UTC", signal, entry));
}

/** Fills the frames of the steps from `start` on with the means of the stored readings. */
export async function loadMeans(
  selection: Selection,
  { sites, steps }: Overview,
  start: number,
  frames: Frame[],
  signal: AbortSignal,
) {
  const byKey = new Map(frames.map((frame, index) => [steps[start + index]!.key, frame]));
  const indexOf = selection.source.network ? indexById(sites, 3) : indexByPosition(sites, 3);

  // A table replaces the readings of those after it.
  for (const scan of scansOf(selection).toReversed()) {
    const { time, site, step, reading, all } = clauses(selection, scan);
    const sql = `SELECT ${step(selection.source.step)}, ${reading}, ${site} ${all}
    ${within(time, steps[start]!.key, steps[start + frames.length]?.key ?? Infinity)} GROUP BY 1, ${groups(site, 4)}`;
    await select(sql, selection.timeZone, signal, (row) => {
      const frame = byKey.get(row.number(0) * 1000);
      const site = indexOf(row);
      if (!frame || site === undefined) return;
      frame.value[site] = row.number(1);
      frame.aqi[site] = row.number(2);
    });
  }
}

export function indexById(sites: Site[], column: number) {
  const indexes = new Map(sites.map(({ key }, index) => [key, index]));
  return (row: Row) => indexes.get(row.text(column));
}

/** Formatting the coordinates of every row as a key would delay playback. */
function indexByPosition(sites: Site[], column: number) {
  const indexes = new Map<number, Map<number, number>>(sites.map((site) => [site.latitude, new Map()]));
  sites.forEach((site, index) => indexes.get(site.latitude)!.set(site.longitude, index));
  return (row: Row) => indexes.get(row.number(column))?.get(row.number(column + 1));
}

/** The last stored reading of a site. */
export interface Latest extends Reading {
  time_ms: number;
}

/** Loads the last reading of each site that has one since `from_ms`, by the key of the site. */
export async function loadLatest(
  selection: Selection,
  [from_ms, now_ms]: [number, number],
  signal: AbortSignal,
): Promise<Map<string, Latest>> {
  const entries = await scanAll(selection, ({ time, site, keyOf, value, variants, readingBy, all }) => {
    const last = (sql: string) =>
      ofFirstVariant(variants, (filter) => `last_value(${sql} ORDER BY ${time}, ${value}) ${filter}`);
    // With views, a single reading has no index.
    const reading = selection.source.network ? `${last(value)}, NULL::float8` : readingBy(last);
    const sql = `SELECT ${epoch(`max(${time})`)}, ${reading}, ${site} ${all}
    AND ${time} >= ${timestamp(from_ms)} AND ${time} < ${timestamp(now_ms + rules.clock_lead_max_ms)}
    GROUP BY ${groups(site, 4)} LIMIT ${SITES_MAX}`;
    const entry = (row: Row) =>
      [keyOf(row, 3), { time_ms: row.number(0) * 1000, value: row.number(1), aqi: row.number(2) }] as const;
    return select(sql, selection.timeZone, signal, entry);
  });
  return new Map(entries.reverse().sort(([, a], [, b]) => a.time_ms - b.time_ms));
}

/** The mean of a site's raw readings in one step. */
export interface SeriesPoint {
  key: number;
  value: number;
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
  const points = await scanAll(selection, ({ time, start, value, mean, step, ofSite, all }) => {
    const sql = `SELECT ${step(stepName)}, ${mean(value)},
      ${epoch(`min(${start})`)}, ${epoch(`max(${start})`)} ${all}
    AND ${ofSite(site)} ${within(time, from_ms, to_ms)} GROUP BY 1 ORDER BY 1 DESC LIMIT ${STEPS_MAX}`;
    return select(sql, selection.timeZone, signal, (row) => ({
      ...{ key: row.number(0) * 1000, value: row.number(1) },
      ...{ first_ms: row.number(2) * 1000, last_ms: row.number(3) * 1000 },
    }));
  });
  return firstOfEachStep(points);
}

export interface SiteDetails {
  /** Keyed by the wall-clock time of their start. */
  days: (Point & { isIncomplete?: boolean })[];
  /** The means by hour of the day. */
  hours: Point[];
  /** Describes days and hours that come from the table's views. Otherwise they are means in the session time zone. */
  official?: { timeZone: string; statistic: string };
}

/** Loads the days and hours of a site of a table without views. */
export async function loadSite(selection: Selection, site: Site, signal: AbortSignal): Promise<SiteDetails> {
  const { time, reading, all, ofSite } = clauses(selection, selection.parameter.scans[0]!);
  const meansBy = async (key: string) => {
    const sql = `SELECT ${key}, ${reading} ${all} AND ${ofSite(site)} GROUP BY 1 ORDER BY 1 DESC LIMIT ${STEPS_MAX}`;
    return (await select(sql, selection.timeZone, signal, (row) => point(row, 1))).reverse();
  };
  const [days, hours] = await Promise.all([
    meansBy(`${time}::date`),
    meansBy(`extract(hour FROM ${time}::timestamptz)`),
  ]);
  return { days, hours };
}

/** Returns whether the table has the index that its publisher computed. */
export function hasStoredIndex(selection: Selection): boolean {
  return scansOf(selection).every(({ index }) => index !== null);
}

/** Returns whether the map shows the publisher's mean of several hours, and not the hours of the views. */
export function showsPublishedMean({ parameter, index }: Selection): boolean {
  return parameter.published !== null && index === "us";
}

function scansOf(selection: Selection): Scan[] {
  return showsPublishedMean(selection) ? [selection.parameter.published!] : selection.parameter.scans;
}

/** Returns the SQL for the index of one hour's value. */
export function hourlyIndex({ index, parameter }: Selection, value: string): string {
  return `hourly_index(${literal(index)}, ${literal(parameter.name)}, ${value}, ${literal(parameter.storedUnit)})`;
}

/** Returns the SQL for the US AQI of a mean in a table without views. A missing unit is taken for µg/m³. */
function plainIndex({ name, unit }: Parameter, value: string): string {
  const pollutant = `parameter_name(${literal(name)})`;
  const rated = rules.aqi_units.map((pair) => literal(pair.join(" ")));
  const isRated = `${pollutant} || ' ' || unit_name(${literal(unit || "µg/m³")}) IN (${rated})`;
  return `aqi(CASE WHEN ${isRated} THEN ${pollutant} END, ${value}, '2024')`;
}

type Clauses = ReturnType<typeof clauses>;

function clauses(selection: Selection, scan: Scan) {
  const { source, parameter } = selection;
  const { time, value, site_id } = scan;
  const site = site_id ? [site_id] : scan.place!.slice(1);
  const indexBy = (aggregate: (sql: string) => string) => {
    if (source.network && source.step === "minute") return "NULL::float8";
    if (scan.index) return aggregate(scan.index);
    if (!source.network) return plainIndex(parameter, aggregate(value));
    // The map takes the index of a day from `TABLE_daily`. This one shows only whether there is any, and the worst step.
    return source.step === "month" ? "NULL::float8" : hourlyIndex(selection, aggregate(value));
  };
  const readingBy = (aggregate: (sql: string) => string) => `${aggregate(value)}, ${indexBy(aggregate)}`;
  const mean = (sql: string) => ofFirstVariant(scan.variants, (filter) => meanSql(parameter, sql, filter));
  return {
    ...{ ...scan, site, mean, readingBy },
    /** The FROM and WHERE clauses of the readings. */
    all: `FROM ${scan.table} WHERE ${scan.condition} AND ${time} IS NOT NULL`,
    reading: readingBy(mean),
    step: (step: Step, of = time) => `extract(epoch FROM date_trunc('${step}', ${of}::timestamptz))`,
    ofSite: ({ key, latitude, longitude }: Site) =>
      site_id ? `${site_id}::text = ${literal(key)}` : `${site[0]} = ${latitude} AND ${site[1]} = ${longitude}`,
    /** Returns the key of the site whose columns start at `column`. */
    keyOf: (row: Row, column: number) => site.map((_, part) => row.text(column + part)).join(),
  };
}

/** Returns the SQL that aggregates the rows of only one variant, the first that has any. */
function ofFirstVariant(variants: string[], aggregate: (filter: string) => string): string {
  if (variants.length < 2) return aggregate("");
  return `coalesce(${variants.map((variant) => aggregate(`FILTER (WHERE ${variant})`))})`;
}

/** Returns the positions of some columns in a select list, given that of the first. */
function groups(columns: string[], first: number): string {
  return columns.map((_, part) => first + part).join();
}

function epoch(sql: string): string {
  return `extract(epoch FROM (${sql})::timestamptz)`;
}

function timestamp(ms: number): string {
  return `to_timestamp(${Math.floor(ms / 1000)})`;
}

/** Returns further conditions that limit `time` to a range, whose end is excluded. Either limit may be infinite. */
export function within(time: string, from_ms: number, to_ms: number): string {
  const bound = (operator: string, ms: number) => (isFinite(ms) ? `AND ${time} ${operator} ${timestamp(ms)}` : "");
  return `${bound(">=", from_ms)} ${bound("<", to_ms)}`;
}

export function point(row: Row, keyFactor: number): Point {
  return { key: row.number(0) * keyFactor, value: row.number(1), aqi: row.number(2) };
}
