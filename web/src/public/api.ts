// Requests the data of the table whose page this is. The requests carry no token.

import type { IndexScale } from "../map/readings";

export interface PublicSite {
  id: string;
  name: string | null;
  latitude: number;
  longitude: number;
  last_seen: number;
  /** `ok`, `extrapolated`, `silent`, or the reason why the site has no `aqi`. */
  status: string;
  is_calibrated: boolean;
  /** The pollutants that the site measures, but that `aqi` does not include at present. */
  unrated: string[];
  aqi: number | null;
  /** The parameter that determines `aqi`. */
  parameter: string | null;
  value: number | null;
  unit: string | null;
}

export interface Network {
  title: string;
  generated_at: number;
  /** The size of the grid to which positions are rounded, in metres. */
  grid_m: number | null;
  /** False if data may be missing or stale. */
  is_complete: boolean;
  scale: IndexScale;
  sites: PublicSite[];
}

export interface Series {
  parameter: string;
  unit: string;
  /** The checked hours of the last 7 days. An hour that has failed a check has no value. */
  points: [start_ms: number, value: number | null, aqi: number | null][];
}

export interface SiteHistory {
  is_complete: boolean;
  series: Series[];
}

const TIMEOUT_MS = 20_000;

export class NotPublished extends Error {}

let clockOffset_ms = 0;

/** Returns the server's time, because the visitor's clock may be wrong. */
export function now(): number {
  return Date.now() + clockOffset_ms;
}

export function loadNetwork(signal: AbortSignal): Promise<Network> {
  return get("", signal);
}

export function loadHistory(id: string, signal: AbortSignal): Promise<SiteHistory> {
  return get(`?site=${encodeURIComponent(id)}`, signal);
}

async function get<T>(query: string, signal: AbortSignal): Promise<T> {
  const table = location.pathname.split("/").at(-1);
  const response = await fetch(`/api/v1/public/${table}${query}`, {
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
