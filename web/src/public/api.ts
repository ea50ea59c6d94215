// Requests the data of the table whose page this is. The requests carry no token.

import { isTimeZone } from "../lib/time";
import type { IndexScale, UnitSymbols } from "../map/readings";
import type { StreetMap } from "../map/tiles";

export interface PublicSite {
  id: string;
  name: string | null;
  latitude: number;
  longitude: number;
  last_seen: number;
  /** `ok`, `extrapolated`, `silent`, or the reason why the site has no `aqi`. */
  status: string;
  is_calibrated: boolean;
  /** Whether the advice reassures, although no neighbours would reveal that this sensor has failed. */
  may_miss_smoke: boolean;
  /** The pollutants that the site measures, but that `aqi` does not include at present. */
  unrated: string[];
  aqi: number | null;
  /** The parameter that determines `aqi`. */
  parameter: string | null;
  value: number | null;
  /** The 90 % interval of `value`, or null if the error is unknown. */
  value_low: number | null;
  value_high: number | null;
  /** The raw value of an unconfirmed site. */
  reading: number | null;
  unit: string | null;
  /** The latest readings of this site or of those nearby, in µg/m³, if they are much worse than `aqi`. */
  warning: { kind: "rising" | "nearby"; parameter: string; value: number; aqi: number; category: number } | null;
}

/** Describes the rated sites, which are those with an index. Categories count from 1. */
export interface Summary {
  /** The median, or null if no site is rated. */
  aqi: number | null;
  category: number | null;
  trend: "improving" | "steady" | "worsening" | null;
  sensors: number;
  /** The sites that are calibrated against a monitor, and the others that have a general correction. */
  calibrated: number;
  corrected: number;
  /** Whether the sites are too far apart to share their air. */
  is_wide: boolean;
  may_miss_smoke: boolean;
  /** The warnings that are worse than `category`. If they are widespread, this is the median of the latest levels. */
  warning: { aqi: number; category: number; sensors: number; is_widespread: boolean } | null;
}

export interface Network {
  title: string;
  /** The operator's plain text. */
  text: string | null;
  time_zone: string | null;
  summary: Summary;
  map: StreetMap | null;
  generated_at: number;
  /** No reading is fresh for longer. A page that cannot be updated shows no older value. */
  fresh_max_ms: number;
  /** The size of the grid to which positions are rounded, in metres. */
  grid_m: number | null;
  /** False if data may be missing or stale. */
  is_complete: boolean;
  scale: IndexScale;
  unit_symbols: UnitSymbols;
  sites: PublicSite[];
}

export interface Series {
  parameter: string;
  unit: string;
  /** The checked hours of the period. An hour that has failed a check has no value. */
  points: [start_ms: number, value: number | null, aqi: number | null][];
}

export type Period = "week" | "month";

export interface SiteHistory {
  is_complete: boolean;
  series: Series[];
}

const TIMEOUT_MS = 20_000;
const DATA_PATH = `/api/v1/public/${location.pathname.split("/").at(-1)}`;
export const CSV_PATH = `${DATA_PATH}/hourly.csv`;

export class NotPublished extends Error {}

let clockOffset_ms = 0;

/** Returns the server's time, because the visitor's clock may be wrong. */
export function now(): number {
  return Date.now() + clockOffset_ms;
}

/** Returns the time zone of the sites, or the visitor's if it is unknown. */
export function timeZoneOf({ time_zone }: Network): string {
  return time_zone && isTimeZone(time_zone) ? time_zone : Intl.DateTimeFormat().resolvedOptions().timeZone;
}

export function loadNetwork(signal: AbortSignal): Promise<Network> {
  return get("", signal);
}

export function loadHistory(id: string, period: Period, signal: AbortSignal): Promise<SiteHistory> {
  return get(`?site=${encodeURIComponent(id)}&period=${period}`, signal);
}

async function get<T>(query: string, signal: AbortSignal): Promise<T> {
  const response = await fetch(DATA_PATH + query, {
    // The browser then asks with the ETag, and the node sends a body only if it has changed.
    cache: "no-cache",
    signal: AbortSignal.any([signal, AbortSignal.timeout(TIMEOUT_MS)]),
  });
  if (response.status === 404) throw new NotPublished();
  if (!response.ok) throw new Error(`HTTP status ${response.status}`);
  // The header has whole seconds, so a small difference says nothing.
  const offset_ms = Date.parse(response.headers.get("date") ?? "") - Date.now();
  clockOffset_ms = Math.abs(offset_ms) > 5000 ? offset_ms : 0;
  return response.json();
}
