// The requests of the Air page. The node's operation `series` computes every value, and documents its parts.

import { postJson } from "../../api/http";
import { rules } from "../../api/rules";
import { unitSymbol, type Reading } from "../../map/readings";
import type { Place } from "../../map/view";
import type { Range, Rule } from "./flags";
import type { Source, Step } from "./source";

/** The node's description of a quantity in one unit. It has further fields, which only the node reads. */
interface Description {
  name: string;
  unit: string;
  is_daily: boolean;
  is_additive: boolean;
  /** The statistic from which the index of a day is computed, if days have one. */
  rated_by: string | null;
  has_other_units: boolean;
}

/** Its `unit` is a symbol. */
export interface Parameter extends Description {
  /** Distinguishes this parameter from the table's others. */
  label: string;
  description: Description;
}

/** Everything that determines which readings are shown. */
export interface Selection {
  source: Source;
  parameter: Parameter;
  timeZone: string;
  flags: Rule[];
}

/** The node sends the rows of a result as an array for each column. */
type Columns<T> = { [Name in keyof T]?: (T[Name] | null)[] };

/** Converts columns to rows, in which a missing number is NaN. So is `aqi`, if there is no such column. */
function rowsOf<T>(columns: Columns<T> | null): T[] {
  const rows: Record<string, unknown>[] = [];
  for (const [name, values] of Object.entries((columns ?? {}) as Record<string, unknown[]>)) {
    values.forEach((value, index) => ((rows[index] ??= { aqi: NaN })[name] = value ?? NaN));
  }
  return rows as T[];
}

function post<T>(source: Source, tz: string, request: object, signal: AbortSignal): Promise<T> {
  const { table, network, step, isDaily, ...names } = source;
  const columns = network ? null : { ...names, is_daily: isDaily };
  // An infinite limit of a period becomes null.
  const body = JSON.stringify({ columns, step, ...request });
  return postJson(`series/${encodeURIComponent(table)}`, { params: { tz }, body, signal });
}

function load<T>({ source, parameter, timeZone }: Selection, part: string, request: object, signal: AbortSignal) {
  return post<T>(source, timeZone, { part, parameter: parameter.description, ...request }, signal);
}

export async function loadParameters(source: Source, signal: AbortSignal): Promise<Parameter[]> {
  const all = await post<Description[]>(source, "UTC", { part: "parameters" }, signal);
  return all.map((description) => {
    const { name, unit, has_other_units } = description;
    const label = has_other_units ? `${name} (${unit || "no unit"})` : name;
    return { ...description, description, label, unit: unitSymbol(unit, rules.unit_symbols) };
  });
}

export interface Site extends Place {
  key: string;
  /** An empty string for the default status. */
  status: string;
  /** The range of its raw readings. */
  low: number;
  high: number;
  first_ms: number;
  /** NaN if all readings are in the future. */
  last_ms: number;
  /** The most days that the node can read at once, unless it can read all. */
  days_max: number | null;
}

export interface Point extends Reading {
  time_ms: number;
}

export interface Overview {
  /** The first `placed` have coordinates. */
  sites: Site[];
  placed: number;
  /** The steps that have readings, in order, with rough means of those. */
  steps: (Point & { weight: number })[];
  block_steps: number;
  silence_ms: number;
}

export async function loadOverview(selection: Selection, signal: AbortSignal): Promise<Overview> {
  type Sent = Omit<Overview, "steps"> & { steps: Columns<Overview["steps"][0]> };
  const overview = await load<Sent>(selection, "overview", {}, signal);
  for (const site of overview.sites) site.last_ms ??= NaN;
  const placed = overview.sites.filter(({ latitude }) => latitude !== null).length;
  return { ...overview, placed, steps: rowsOf(overview.steps).reverse() };
}

/** The reading of a site. Most parts have only some of the optional fields. */
export interface SiteReading extends Point {
  site: string;
  /** The status in the views, which explains a missing value. */
  reason?: string;
  /** The name of the value, unless that is a mean. */
  statistic?: string;
  latitude?: number;
  longitude?: number;
  is_stale?: boolean;
  /** `rising` or `nearby`, if the latest readings are much worse than the index. Their level is in µg/m³. */
  warning?: string;
  warning_value?: number;
}

/** The readings of all sites in one step, by the index of the site. */
export type Frame = (SiteReading | undefined)[];

/** Loads the frames of a block of steps, which begins at `start`. */
export async function loadFrames(selection: Selection, overview: Overview, start: number, signal: AbortSignal) {
  const { sites, steps, block_steps } = overview;
  const period = { from_ms: steps[start]!.time_ms, to_ms: steps[start + block_steps]?.time_ms };
  const layers = await load<Columns<SiteReading>[]>(selection, "frames", period, signal);
  const frames = new Map(steps.slice(start, start + block_steps).map(({ time_ms }) => [time_ms, [] as Frame]));
  const indexes = new Map(sites.map(({ key }, index) => [key, index]));
  for (const reading of layers.flatMap(rowsOf)) {
    const frame = frames.get(reading.time_ms);
    const site = indexes.get(reading.site);
    if (frame && site !== undefined) frame[site] = reading;
  }
  return [...frames.values()];
}

/** Loads the last stored readings, or the checked present values, of the sites that are not older than `age_ms`. */
export async function loadPresent(
  selection: Selection,
  part: "latest" | "current",
  age_ms: number,
  signal: AbortSignal,
) {
  const readings = rowsOf<SiteReading>(await load(selection, part, { age_ms }, signal));
  return new Map(readings.map((reading) => [reading.site, reading]));
}

/** The mean of a site's raw readings in one step. */
export interface SeriesPoint {
  time_ms: number;
  value: number;
  /** The starts of the first and the last reading. An hour of the views has neither. */
  first_ms?: number;
  last_ms?: number;
}

/** A row of `TABLE_checked`. Its `value` is the raw one. */
export interface Hour extends SeriesPoint {
  checked: number;
  status: string;
  calibration: string;
  channel_a: number;
  channel_b: number;
}

/** A table without checked hours has only `raw`. If the hours' own raw values suffice, both are the same array. */
export interface Lines {
  raw: SeriesPoint[];
  hours: Hour[];
  /** Whether `raw` has the publisher's means of several hours. */
  is_published: boolean;
}

export async function loadLines(selection: Selection, site: Site, period: Range, step: Step, signal: AbortSignal) {
  type Sent = { raw: Columns<SeriesPoint> | null; hours: Columns<Hour> | null; is_published: boolean };
  const sent = await load<Sent>(selection, "readings", { site: site.key, ...period, step }, signal);
  const hours = rowsOf(sent.hours).reverse();
  return { ...sent, raw: sent.raw ? rowsOf(sent.raw).reverse() : hours, hours } satisfies Lines;
}

/** Its `time_ms` is a wall-clock time: standard time at the site if it has a `time_zone`, and otherwise the session's. */
export interface Day extends Point {
  is_complete?: boolean;
  statistic?: string;
  time_zone?: string;
}

/** Loads the days of a site, and its means by hour of the day. */
export async function loadPatterns(selection: Selection, site: Site, period: Range, signal: AbortSignal) {
  type Sent = { days: Columns<Day>; hours: Columns<{ hour: number; value: number }> };
  const { days, hours } = await load<Sent>(selection, "patterns", { site: site.key, ...period }, signal);
  return { days: rowsOf(days).reverse(), hours: rowsOf(hours) };
}

/** Loads the names by which a flag can cover only a part of a site's readings. */
export function loadChannels(selection: Selection, site: Site, period: Range, signal: AbortSignal) {
  return load<string[]>(selection, "channels", { site: site.key, ...period }, signal);
}
