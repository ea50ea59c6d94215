// Loads and labels the sites of a network. See docs/analyse/sites.md.

import { read } from "../../api/networks";
import { href } from "../../lib/router";

/** The present state of a site. Times are in RFC 3339. */
export interface Site {
  site_id: string;
  site_name: string | null;
  latitude: number | null;
  longitude: number | null;
  site_status: string;
  is_public: boolean;
  parameters: string[];
  first_utc: string | null;
  last_seen: string | null;
}

/** Returns the sites in the order of their names. */
export async function loadSites(table: string, signal: AbortSignal): Promise<Site[]> {
  const sites = await read<Site[]>("sites", table, {}, signal);
  const { compare } = new Intl.Collator("en-US", { numeric: true });
  return sites.sort((a, b) => compare(a.site_name || a.site_id, b.site_name || b.site_id));
}

/** Returns the name of a site, followed by its ID if that differs. */
export function siteLabel({ site_id: id, site_name: name }: Pick<Site, "site_id" | "site_name">): string {
  return name && name !== id ? `${name} (${id})` : id;
}

/** Returns the address of a site on the Air page. */
export function mapLink(table: string, id: string, parameter?: string): string {
  return href("air", { table, site: id, show: parameter || undefined });
}
