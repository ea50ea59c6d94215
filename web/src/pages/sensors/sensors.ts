// Joins what the node knows about each sensor: its site, its device and its problems.

import { read } from "../../api/networks";
import type { Network } from "../../api/types";
import { href } from "../../lib/router";
import type { Status } from "../../lib/status";
import { describeStatus } from "../../map/readings";
import { siteLabel, type Site } from "./sites";

/** A gateway has no site, nor has a device before the first reading of its table. */
export interface Sensor {
  name: string;
  link: string;
  site?: Site;
  device?: Device;
  problems: Problem[];
  /** Empty while the health of the sensors is unknown. */
  states: Status[];
}

/** Times are in Unix milliseconds. */
export interface Device {
  name: string;
  kind: string;
  table: string;
  site: string | null;
  last_write: { time_ms: number } | null;
  last_refusal: { time_ms: number; message: string } | null;
  instruments: { sites: string[]; used: Record<string, string>; unused: string[] }[];
}

export interface Health {
  problems: Problem[];
  is_archive: boolean;
}

/** A row of `TABLE_health`. */
export interface Problem {
  site_id: string;
  parameter: string | null;
  problem: string;
  reason: string;
  since_utc: string | null;
  removes_values: boolean;
}

type Value = number | null;

/** The week that ends with the last reading of a sensor. */
export interface Week {
  /** The most days to request at once, unless all fit. */
  days_max: number | null;
  hours: { utc_s: number; unit: string | null; status: string; raw: Value; value: Value; neighbours: Value }[];
  channels: { a: Value; b: Value; neighbours: Value; recommended: "A" | "B" | null } | null;
}

/** The properties of the parts of a sensor's page. */
export interface SiteProps {
  network: Network;
  site: Site;
  onChange: () => void;
}

export function loadWeek({ network, site }: SiteProps, parameter: string, signal: AbortSignal): Promise<Week> {
  return read("week", network.name, { site_id: site.site_id, parameter }, signal);
}

/** Returns the sensors that need attention first, and the retired ones last. `devices` are those of the sites' network. */
export function sensorsOf(table: string | undefined, sites: Site[], devices: Device[], health?: Health): Sensor[] {
  const problemsOf = Map.groupBy(health?.problems ?? [], ({ site_id }) => site_id);
  const deviceOf = new Map<string | null, Device>();
  for (const device of devices) {
    for (const id of device.instruments.flatMap(({ sites }) => sites)) deviceOf.set(id, device);
  }
  for (const device of devices) deviceOf.set(device.site, device);

  const sensors: Omit<Sensor, "states">[] = sites.map((site) => ({
    name: siteLabel(site),
    link: href("sensors", { table, site: site.site_id }),
    site,
    device: deviceOf.get(site.site_id),
    problems: problemsOf.get(site.site_id) ?? [],
  }));
  for (const device of devices) {
    if (sites.some(({ site_id }) => site_id === device.site)) continue;
    sensors.push({ name: device.name, link: href("sensors", { table, device: device.name }), device, problems: [] });
  }
  const rank = (sensor: Sensor) => (needsAttention(sensor) ? 0 : sensor.site?.site_status === "retired" ? 2 : 1);
  return sensors.map((sensor) => ({ ...sensor, states: statesOf(sensor, health) })).sort((a, b) => rank(a) - rank(b));
}

export function needsAttention({ states }: Sensor): boolean {
  return states.some(({ tone }) => tone === "bad" || tone === "warn");
}

/** Returns the reason why the node has refused the last message of a device, if it has. */
export function refusalOf(device?: Device): string | undefined {
  if (!device?.last_refusal || device.last_refusal.time_ms <= (device.last_write?.time_ms ?? 0)) return undefined;
  return device.last_refusal.message;
}

/** Names a problem in the words that the map has for its hours. */
export function stateOf({ problem, removes_values }: Problem): Status {
  return { tone: removes_values ? "bad" : "warn", label: describeStatus(problem) };
}

function statesOf({ site, device, problems }: Omit<Sensor, "states">, health?: Health): Status[] {
  if (site?.site_status === "retired") return [{ tone: "idle", label: "Retired" }];
  const states = problems.map(stateOf).filter((it, at, all) => all.findIndex(({ label }) => label === it.label) === at);
  if (refusalOf(device)) states.push({ tone: "bad", label: "Readings refused" });
  if (states.length > 0) return states;
  if (!(site ? site.first_utc : device?.last_write)) return [{ tone: "idle", label: "No reading yet" }];
  if (!site) return [{ tone: "good", label: "Sending" }];
  if (!health) return [];
  return [health.is_archive ? { tone: "idle", label: "Not examined" } : { tone: "good", label: "Working" }];
}
