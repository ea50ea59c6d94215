// Follows the present value of each site: that of the air-quality views, or else its last reading.

import { useEffect, useMemo } from "preact/hooks";
import { snapshot, streamError } from "../../api/cluster";
import { rules } from "../../api/rules";
import { useRefreshed, useTicks } from "../../lib/refresh";
import { DAY_MS } from "../../lib/time";
import { emptyFrame, loadLatest, SITES_MAX, type Frame, type Overview, type Selection } from "./data";
import { showsRaw, type Source } from "./source";
import { loadCurrent, type Warning } from "./views";

/** The snapshot of the cluster counts rows but does not reveal updates, so it cannot tell when to load them. */
const REFRESH_MS = 2000;
/** Checked values are loaded only at every fifth refresh, because they are computed from many hours and change slowly. */
const CHECKED_TICKS = 5;
/** A table with a reading of at most this age opens at the present. */
const RECENT_MS = 7 * DAY_MS;
const HALF_HOUR_MS = 1_800_000;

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

/**
 * Returns the age at which a site counts as silent, unless the user or `TABLE_current` decides. Hourly means are stamped
 * with their start, which is at half past in some countries.
 */
export function defaultSilence(source: Source, { sites }: Overview): number {
  if (source.isDaily) return rules.unrated_stale_ms.day;
  const hourly = sites.filter(({ lastSeen_ms }) => lastSeen_ms % HALF_HOUR_MS === 0);
  return hourly.length > sites.length / 2 ? rules.unrated_stale_ms.hour : rules.unrated_stale_ms.reading;
}

/** The present values of the sites. Silent sites have none. */
export interface Present extends Frame {
  lastSeen_ms: number[];
  isSilent: boolean[];
  warnings: (Warning | undefined)[];
}

export interface Following {
  silence_ms: number;
  /** Whether the user has chosen `silence_ms`. Otherwise `TABLE_current` decides for its sites, as on the public page. */
  isSilenceChosen: boolean;
  /** Changes when the flags or the calibrations do. */
  rulesVersion: string;
  /** Receives the keys of reporting sites that the overview lacks. */
  onNewSites: (keys: string) => void;
}

/** Returns the present, unless `isWanted` is false. It is kept, and ages, while it cannot be loaded again. */
export function usePresent(selection: Selection, overview: Overview, following: Following, isWanted: boolean) {
  const { silence_ms, isSilenceChosen, onNewSites } = following;
  const { sites, unplaced } = overview;
  const ticks = useTicks(isWanted ? REFRESH_MS : null);
  const latest = useRefreshed(
    isWanted ? String(silence_ms) : null,
    (signal) => loadLatest(selection, [now() - silence_ms, now()], signal),
    ticks,
  );
  const isChecked = selection.source.network !== undefined && !showsRaw(selection.source);
  // A site that starts to report does not wait for the next interval, and neither does a new flag or calibration.
  const checked = useRefreshed(
    isWanted && isChecked && latest.data ? String(silence_ms) : null,
    (signal) => loadCurrent(selection, [silence_ms, now()], signal),
    JSON.stringify([Math.floor(ticks / CHECKED_TICKS), latest.data?.size, following.rulesVersion]),
  );

  useEffect(() => {
    const known = new Set([...sites.map(({ key }) => key), ...unplaced]);
    const keys = [...(latest.data?.keys() ?? [])].filter((key) => !known.has(key));
    if (keys.length > 0 && known.size < SITES_MAX) onNewSites(keys.sort().join());
  }, [latest.data]);

  const data = useMemo((): Present | undefined => {
    if (!latest.data || (isChecked && !checked.data)) return undefined;
    const lastSeen_ms = sites.map((site) => (latest.data!.get(site.key) ?? { time_ms: site.lastSeen_ms }).time_ms);
    const isSilent = sites.map(({ key }, site) => {
      const age_ms = now() - lastSeen_ms[site]!;
      const isStale = checked.data?.get(key)?.isStale;
      if (isSilenceChosen || isStale === undefined) return !(age_ms <= silence_ms);
      return isStale || age_ms > rules.fresh_max_ms;
    });
    const frame = emptyFrame(sites);
    sites.forEach(({ key }, site) => {
      const reading = (isChecked ? checked : latest).data!.get(key);
      if (!reading || isSilent[site]) return;
      frame.value[site] = reading.value;
      frame.aqi[site] = reading.aqi;
      if ("reason" in reading && Number.isNaN(reading.value)) frame.reasons.set(site, reading.reason);
    });
    const warnings = sites.map(({ key }) => (isChecked ? checked.data!.get(key)?.warning : undefined));
    return { ...frame, lastSeen_ms, isSilent, warnings };
  }, [latest.data, checked.data, sites, ticks, isSilenceChosen]);
  const error = latest.error ?? checked.error;
  return { data, error, isCurrent: !error && !streamError.value };
}
