// The time zone in which the console shows times and runs statements: the user's choice, or else that of the sites,
// or else the browser's.

import { computed, signal } from "@preact/signals";
import { useRequest } from "../lib/hooks";
import { route } from "../lib/router";
import { stored } from "../lib/stored";
import { isTimeZone, wallClock, zoneAbbreviation } from "../lib/time";
import { snapshot } from "./cluster";
import { getJson } from "./http";
import { networksOf, read, rowsOf, versionOf } from "./networks";
import type { TableDescription } from "./types";

const REMEMBERED_MS = 3_600_000;
const REMEMBERED_TABLES_MAX = 20;

const browser = Intl.DateTimeFormat().resolvedOptions().timeZone;
export const browserTimeZone = browser && isTimeZone(browser) ? browser : "UTC";
/** Each of these is empty if there is none. The choice of a link is not saved. */
export const savedTimeZone = stored("time_zone", "");
export const chosenTimeZone = signal(savedTimeZone.value);
export const sitesTimeZone = signal("");
export const timeZone = computed(() => chosenTimeZone.value || sitesTimeZone.value || browserTimeZone);

type Remembered = { table: string; version: string; timeZone: string; time_ms: number };
const remembered = stored<Remembered[]>("sites_time_zones", []);
/** The lookups in progress, by table. Pages and statements share them. */
const lookups = new Map<string, Promise<string>>();
export const lookupCount = signal(0);

/** Formats an instant as `2020-09-10 00:00:00 PDT`, or returns `absent` for NaN. */
export function localTime(ms: number, absent = "–"): string {
  if (Number.isNaN(ms)) return absent;
  const wall = new Date(wallClock(ms, timeZone.value)).toISOString();
  return `${wall.slice(0, -5).replace("T", " ")} ${zoneAbbreviation(ms, timeZone.value)}`;
}

/** Formats an instant as `00:00:00 PDT`. */
export function timeOfDay(ms: number): string {
  return localTime(ms).replace(/^\S+ /, "");
}

/**
 * Sets `sitesTimeZone` from the sites of a table, and returns whether `timeZone` is settled. An empty name stands for the
 * largest table that has sites, and null leaves the time zone as it is.
 */
export function useSitesTimeZone(table: string | null): boolean {
  const needed = chosenTimeZone.value ? null : table;
  const request = useRequest(needed, async (signal) => {
    // A page is still useful in the browser's time zone, and it reports a failure of the node itself.
    const found = await findTimeZone(needed!).catch(() => "");
    if (!signal.aborted) sitesTimeZone.value = found;
    return true;
  });
  return needed === null || request.data === true;
}

/**
 * Returns the time zone of a statement on the SQL page. It changes the meaning of the statement, so this waits for the
 * sites' time zone instead of guessing, and fails if the tables cannot be listed.
 */
export async function statementTimeZone(): Promise<string> {
  if (chosenTimeZone.value) return chosenTimeZone.value;
  const found = await findTimeZone("");
  // The user may have gone to a page that shows another table.
  if (route.value.page === "sql") sitesTimeZone.value = found;
  return found || browserTimeZone;
}

/** Returns the time zone that more than half of a table's sites have, or an empty string. */
async function findTimeZone(wanted: string): Promise<string> {
  const tables = await getJson<TableDescription[]>("tables");
  const state = (table?: string) => snapshot.peek()?.tables.find(({ name }) => name === table);
  const [network] = networksOf(tables)
    .filter((network) => network.has_sensors || rowsOf(network) > 0)
    .filter(({ name }) => !wanted || name === wanted)
    .sort((a, b) => rowsOf(b) - rowsOf(a));
  if (!network) return "";

  const { name } = network;
  const version = versionOf(network);
  const known = remembered.value.find((entry) => entry.table === name);
  if (known?.version === version && Date.now() - known.time_ms < REMEMBERED_MS) return known.timeZone;
  // The query would fail, and would appear among those that are being diagnosed.
  if (state(name)?.missing || snapshot.peek()?.no_majority) return known?.timeZone ?? "";

  if (!lookups.has(name)) lookups.set(name, lookUp(name, version));
  // A table that cannot be read must not prevent the statement that repairs it. The result names its time zone.
  return lookups.get(name)!.catch(() => known?.timeZone ?? "");
}

/** Asks the node for the time zone of a table's sites, and remembers it. */
async function lookUp(table: string, version: string): Promise<string> {
  lookupCount.value++;
  try {
    const most = await read<string | null>("time-zone", table, {});
    if (most === null) return "";
    const timeZone = most && isTimeZone(most) ? most : "";
    const others = remembered.value.filter((entry) => entry.table !== table);
    remembered.value = [{ table, version, timeZone, time_ms: Date.now() }, ...others].slice(0, REMEMBERED_TABLES_MAX);
    return timeZone;
  } finally {
    lookups.delete(table);
    lookupCount.value--;
  }
}
