// Loads, labels, accepts and retires the sites of a network. See docs/analyse/sites.md.

import { change, read } from "../../api/networks";
import type { SiteStatus } from "../../api/rules";
import { capitalize } from "../../lib/format";
import { identifierFor } from "../../lib/names";

/** The present state of a site. Times are in RFC 3339. */
export interface Site {
  site_id: string;
  site_name: string | null;
  latitude: number | null;
  longitude: number | null;
  site_status: string;
  /** Null for an indoor site that has been neither accepted nor private. */
  listing: "listed" | "waiting" | "withdrawn" | null;
  is_public: boolean;
  /** Whether the network's public list has been started. */
  has_list: boolean;
  parameters: string[];
  first_utc: string | null;
  last_seen: string | null;
  /** Whether the network has lost readings, which may have had other sites or times. */
  is_partial?: boolean;
}

/** Returns the sites in the order of their names. */
export async function loadSites(table: string, signal: AbortSignal): Promise<Site[]> {
  const sites = await read<Site[]>("sites", table, {}, signal);
  const { compare } = new Intl.Collator("en-US", { numeric: true });
  return sites.sort((a, b) => compare(a.site_name || a.site_id, b.site_name || b.site_id));
}

/** Returns the name of a site, followed by its ID unless that is derived from the name. */
export function siteLabel({ site_id: id, site_name: name }: Pick<Site, "site_id" | "site_name">): string {
  if (!name) return id;
  return name === id || identifierFor(name, "sensor", []) === id ? name : `${name} (${id})`;
}

/** Says whether the public sees a site, or why not. */
export function privacyOf(site: Site): string {
  if (site.is_public) return "Public";
  return statusOf(site) === "outdoor" ? "Not public yet" : capitalize(statusOf(site));
}

export function statusOption({ name, is_public, is_ambient, is_in_service }: SiteStatus) {
  const effects = [is_public ? "can be published" : "not published"];
  if (!is_ambient) effects.push(is_in_service ? "no AQI alerts" : "no alerts");
  return [name, `${capitalize(name)}: ${effects.join(", ")}`] as const;
}

/** Returns the status of a site. A withdrawn one stays private even if no row says so any more. */
export function statusOf({ site_status, listing }: Site): string {
  return site_status === "outdoor" && listing === "withdrawn" ? "private" : site_status;
}

export function isWaiting(site: Site): boolean {
  return site.listing === "waiting";
}

/** Puts sites on the public list. */
export function accept(table: string, sites: Site[]) {
  const ids = sites.map((site) => site.site_id);
  return change("accept-sites", table, ids);
}

/** Retires a site from now on, so that its past stays in the reports. */
export function retire(table: string, site_id: string) {
  // The browser's clock may be ahead of the node's.
  return change("edit-site", table, { site_id, status: "retired", from: "now" });
}
