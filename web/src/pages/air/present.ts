// Follows the last reading of each site.

import { useEffect, useMemo } from "preact/hooks";
import { snapshot, streamError } from "../../api/cluster";
import { useRefreshed, useTicks } from "../../lib/refresh";
import { DAY_MS } from "../../lib/time";
import { usualSilence } from "../../map/readings";
import { loadIndexes, loadLatest, SITES_MAX, type Frame, type Overview, type Selection } from "./data";
import { hasCurrentIndex, type Source } from "./source";

/** The snapshot of the cluster counts rows but does not reveal updates, so it cannot tell when to load them. */
const REFRESH_MS = 2000;
/** The indexes are loaded only at every fifth refresh, because they are computed from many hours and change slowly. */
const INDEX_TICKS = 5;
/** A table with a reading of at most this age opens at the present. */
const RECENT_MS = 7 * DAY_MS;

/** The choices for the age at which a site counts as silent, in minutes. */
export const SILENCES = [5, 10, 30, 60, 180, 1440, 4320];

let clockOffset_ms = 0;
snapshot.subscribe((cluster) => cluster && (clockOffset_ms = cluster.time_ms - Date.now()));

/** Returns the cluster's time, because the browser's clock may be wrong. */
export function now(): number {
  return Date.now() + clockOffset_ms;
}

export function isRecent({ sites }: Overview): boolean {
  return sites.some(({ lastSeen_ms }) => now() - lastSeen_ms < RECENT_MS);
}

export function defaultSilence(source: Source, { sites }: Overview): number {
  return source.isDaily ? 3 * DAY_MS : usualSilence(sites.map((site) => site.lastSeen_ms));
}

/** The last readings of the sites. Silent sites have none. */
export interface Present extends Frame {
  lastSeen_ms: number[];
  isSilent: boolean[];
}

export interface Following {
  silence_ms: number;
  /** Receives the keys of reporting sites that the overview lacks. */
  onNewSites: (keys: string) => void;
}

/** Returns the present, unless `isWanted` is false. It is kept, and ages, while it cannot be loaded again. */
export function usePresent(selection: Selection, overview: Overview, following: Following, isWanted: boolean) {
  const { silence_ms, onNewSites } = following;
  const { sites, unplaced } = overview;
  const ticks = useTicks(isWanted ? REFRESH_MS : null);
  const latest = useRefreshed(
    isWanted ? String(silence_ms) : null,
    (signal) => loadLatest(selection, [now() - silence_ms, now()], signal),
    ticks,
  );
  const needsIndexes = isWanted && hasCurrentIndex(selection.source);
  const indexes = useRefreshed(
    needsIndexes ? String(silence_ms) : null,
    (signal) => loadIndexes(selection, silence_ms, signal),
    JSON.stringify([Math.floor(ticks / INDEX_TICKS), selection.flags.rules]),
  );
  const isWaiting = needsIndexes && !indexes.data && !indexes.error;

  useEffect(() => {
    const known = new Set([...sites.map(({ key }) => key), ...unplaced]);
    const keys = [...(latest.data?.keys() ?? [])].filter((key) => !known.has(key));
    if (keys.length > 0 && known.size < SITES_MAX) onNewSites(keys.sort().join());
  }, [latest.data]);

  const data = useMemo((): Present | undefined => {
    if (!latest.data || isWaiting) return undefined;
    const readings = sites.map(({ key }) => {
      const reading = latest.data!.get(key);
      if (!reading || Number.isNaN(reading.value)) return reading;
      return { ...reading, aqi: indexes.data?.get(reading.siteId || key) ?? reading.aqi };
    });
    const lastSeen_ms = readings.map((reading, site) => reading?.time_ms ?? sites[site]!.lastSeen_ms);
    const isSilent = lastSeen_ms.map((ms) => !(now() - ms <= silence_ms));
    const numbers = (name: "value" | "aqi") =>
      Float64Array.from(readings, (reading, site) => (reading && !isSilent[site] ? reading[name] : NaN));
    return { value: numbers("value"), aqi: numbers("aqi"), lastSeen_ms, isSilent };
  }, [latest.data, indexes.data, isWaiting, sites, ticks]);
  const error = latest.error ?? indexes.error;
  return { data, error, isCurrent: !error && !streamError.value };
}
