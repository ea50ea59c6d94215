// The indices, statuses and limits of the node, so that the console does not repeat them.

import { scaleOf, type IndexScale, type Scale, type UnitSymbols } from "../map/readings";
import { getJson } from "./http";

export interface SiteStatus {
  name: string;
  is_public: boolean;
  /** Whether a high index alerts. */
  is_ambient: boolean;
  /** Whether silence and faults alert. */
  is_in_service: boolean;
}

interface Rules {
  indices: IndexScale[];
  jurisdictions: [name: string, label: string][];
  unit_symbols: UnitSymbols;
  /** The most sites and steps that the operation `series` returns. */
  map_sites_max: number;
  map_steps_max: number;
  upload_bytes_max: number;
  /** The first is the default. */
  statuses: SiteStatus[];
  /** No reading of `TABLE_current` is fresh for longer. */
  fresh_max_ms: number;
  /** The defaults of an alert. */
  alert_interval_s: number;
  health_interval_s: number;
  stale_after_s: number;
}

/** Pages can rely on these, because the shell loads them first. */
export let rules: Rules;
export let indexScales: Record<string, Scale>;

export async function loadRules() {
  rules ??= await getJson<Rules>("air-rules");
  indexScales ??= Object.fromEntries(rules.indices.map((index) => [index.name, scaleOf(index)]));
}
