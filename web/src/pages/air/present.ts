// Follows the present value of each site: that of the air-quality views, or else its last reading.

import { useEffect, useMemo } from "preact/hooks";
import { snapshot, streamError } from "../../api/cluster";
import { rules } from "../../api/rules";
import { useRefreshed, useTicks } from "../../lib/refresh";
import { DAY_MS } from "../../lib/time";
import { loadPresent, type Frame, type Overview, type Selection } from "./data";
import { showsRaw } from "./source";

/** The snapshot of the cluster counts rows but does not reveal updates, so it cannot tell when to load them. */
const REFRESH_MS = 2000;
/** Checked values are loaded only at every fifth refresh, because they are computed from many hours and change slowly. */
const CHECKED_TICKS = 5;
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
  return sites.some(({ last_ms }) => now() - last_ms < RECENT_MS);
}

/** The present values of the sites. Silent sites have none. */
export interface Present {
  frame: Frame;
  lastSeen_ms: number[];
  isSilent: boolean[];
}

export interface Following {
  /** The age that the user has chosen for silence. Otherwise the node decides, as on the public page. */
  silence_ms: number | undefined;
  /** Changes when the flags or the calibrations do. */
  rulesVersion: string;
  /** Receives the keys of reporting sites that the overview lacks. */
  onNewSites: (keys: string) => void;
}

/** Returns the present, unless `isWanted` is false. It is kept, and ages, while it cannot be loaded again. */
export function usePresent(selection: Selection, overview: Overview, following: Following, isWanted: boolean) {
  const { sites } = overview;
  const silence_ms = following.silence_ms ?? overview.silence_ms;
  const ticks = useTicks(isWanted ? REFRESH_MS : null);
  const latest = useRefreshed(
    isWanted ? String(silence_ms) : null,
    (signal) => loadPresent(selection, "latest", silence_ms, signal),
    ticks,
  );
  const isChecked = selection.source.network !== undefined && !showsRaw(selection.source);
  // A site that starts to report does not wait for the next interval, and neither does a new flag or calibration.
  const checked = useRefreshed(
    isWanted && isChecked && latest.data ? String(silence_ms) : null,
    (signal) => loadPresent(selection, "current", silence_ms, signal),
    JSON.stringify([Math.floor(ticks / CHECKED_TICKS), latest.data?.size, following.rulesVersion]),
  );

  useEffect(() => {
    const known = new Set(sites.map(({ key }) => key));
    const keys = [...(latest.data?.keys() ?? [])].filter((key) => !known.has(key));
    if (keys.length > 0 && known.size < rules.map_sites_max) following.onNewSites(keys.sort().join());
  }, [latest.data]);

  const data = useMemo((): Present | undefined => {
    if (!latest.data || (isChecked && !checked.data)) return undefined;
    const lastSeen_ms = sites.map((site) => latest.data!.get(site.key)?.time_ms ?? site.last_ms);
    const isSilent = sites.map(({ key }, site) => {
      const age_ms = now() - lastSeen_ms[site]!;
      const isStale = checked.data?.get(key)?.is_stale;
      if (following.silence_ms || typeof isStale !== "boolean") return !(age_ms <= silence_ms);
      return isStale || age_ms > rules.fresh_max_ms;
    });
    const readings = (isChecked ? checked : latest).data!;
    const frame = sites.map(({ key }, site) => (isSilent[site] ? undefined : readings.get(key)));
    return { frame, lastSeen_ms, isSilent };
  }, [latest.data, checked.data, sites, ticks, following.silence_ms]);
  const error = latest.error ?? checked.error;
  return { data, error, isCurrent: !error && !streamError.value };
}
