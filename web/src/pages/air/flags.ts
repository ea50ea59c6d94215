// Lists, adds and removes the flags of a network.

import { change, read } from "../../api/networks";

/** A row of `TABLE_flags`. Null stands for all parameters, all channels, or no limit. */
interface StoredRule {
  site_id: string;
  parameter: string | null;
  channel: string | null;
  from_utc: string | null;
  to_utc: string | null;
  reason: string | null;
  /** `confirm` keeps values that the neighbours contradict. Any other excludes the readings. */
  action: string | null;
}

/** Either limit may be infinite. */
export interface Range {
  from_ms: number;
  to_ms: number;
}

export type Rule = StoredRule & Range;

/** Loads the rules that apply to a parameter. If that is empty, loads all, and the notes of repairs. */
export async function loadFlags(table: string, parameter: string, signal: AbortSignal): Promise<Rule[]> {
  const rules = await read<StoredRule[]>("flags", table, { parameter }, signal);
  return rules.map((rule) => ({
    ...rule,
    from_ms: rule.from_utc ? Date.parse(rule.from_utc) : -Infinity,
    to_ms: rule.to_utc ? Date.parse(rule.to_utc) : Infinity,
  }));
}

export function addRule(table: string, { from_ms, to_ms, ...rule }: Omit<Rule, "from_utc" | "to_utc">) {
  const [from_utc, to_utc] = [from_ms, to_ms].map((ms) => (isFinite(ms) ? new Date(ms).toISOString() : null));
  return change("add-flag", table, { ...rule, from_utc, to_utc });
}

export function removeRule(table: string, { from_ms, to_ms, ...stored }: Rule) {
  return change("remove-flag", table, stored);
}
