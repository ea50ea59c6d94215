// Lists and changes the rows of `TABLE_flags`. The node decides which readings they cover.

import { runQuery } from "../../api/query";
import { select } from "../../api/select";
import type { TableDescription } from "../../api/types";
import { count } from "../../lib/format";
import { identifier, literal } from "../../lib/sql";
import { instant } from "./source";

/** With more rules, the views fail. */
const RULES_MAX = 10_000;

export interface Rule {
  siteId: string;
  /** An empty string for all parameters. */
  parameter: string;
  /** The variant or monitor that the rule covers, or an empty string for all. */
  channel: string;
  /** The limits are whole seconds, or infinite. */
  from_ms: number;
  to_ms: number;
  reason: string;
}

/** The rules that apply to one parameter. */
export interface Flags {
  rules: Rule[];
  /** The table of rules, if it exists. */
  table?: TableDescription;
}

export function flagsTable(table: string): string {
  return `${table}_flags`;
}

export async function loadFlags(
  table: TableDescription | undefined,
  parameter: string,
  signal: AbortSignal,
): Promise<Flags> {
  if (!table) return { rules: [] };
  const sql = `SELECT ${columns(table).map((column, index) => `${column} AS part_${index}`)} FROM ${identifier(table.name)}
    WHERE parameter IS NULL OR parameter_name(parameter::text) = parameter_name(${literal(parameter)})
    ORDER BY 1, 3 NULLS FIRST, 4 LIMIT ${RULES_MAX}`;
  const rules = await select(sql, "UTC", signal, (row) => ({
    siteId: row.text(0),
    parameter: row.text(1),
    from_ms: row.text(2) ? row.number(2) * 1000 : -Infinity,
    to_ms: row.text(3) ? row.number(3) * 1000 : Infinity,
    reason: row.text(4),
    channel: row.text(5),
  }));
  return { rules, table };
}

/** Stores a rule for the readings of `table`. */
export async function addRule(table: string, { table: existing }: Flags, rule: Rule) {
  const { siteId, parameter, from_ms, to_ms, reason, channel } = rule;
  const name = identifier(flagsTable(table));
  const run = (sql: string) => runQuery(sql, { timeZone: "UTC" });
  if (!existing) {
    await run(`CREATE TABLE IF NOT EXISTS ${name}
      (site_id TEXT NOT NULL, parameter TEXT, from_utc TIMESTAMPTZ, to_utc TIMESTAMPTZ, reason TEXT, channel TEXT)`);
  }
  // A table of an earlier version, or of the user, may lack the column.
  if (channel && existing?.columns.every((column) => column.name !== "channel")) {
    await run(`ALTER TABLE ${name} ADD COLUMN IF NOT EXISTS channel TEXT`);
  }
  const stored = (await run(`SELECT count(*) FROM ${name}`)).columns[0]!.number(0);
  if (stored >= RULES_MAX) {
    throw new Error(`${flagsTable(table)} may have at most ${count(RULES_MAX, "rule")}. Remove or join some.`);
  }
  const text = (text: string) => (text ? literal(text) : "NULL");
  const time = (ms: number) => (isFinite(ms) ? `to_timestamp(${ms / 1000})` : "NULL");
  const row = {
    site_id: literal(siteId),
    parameter: parameter ? `parameter_name(${literal(parameter)})` : "NULL",
    ...{ from_utc: time(from_ms), to_utc: time(to_ms), reason: text(reason) },
    ...(channel ? { channel: literal(channel) } : {}),
  };
  await run(`INSERT INTO ${name} (${Object.keys(row)}) VALUES (${Object.values(row)})`);
}

export async function removeRule(table: TableDescription, rule: Rule) {
  const { siteId, parameter, from_ms, to_ms, reason, channel } = rule;
  const seconds = (ms: number) => (isFinite(ms) ? `= ${ms / 1000}` : "IS NULL");
  const text = (text: string) => `= ${literal(text)}`;
  const tests = [text(siteId), text(parameter), seconds(from_ms), seconds(to_ms), text(reason), text(channel)];
  const conditions = columns(table).map((column, index) => `${column} ${tests[index]}`);
  await runQuery(`DELETE FROM ${identifier(table.name)} WHERE ${conditions.join(" AND ")}`, { timeZone: "UTC" });
}

/** Returns the parts of a `Rule` as SQL. A user may have made the table, with other types and without reasons or channels. */
function columns(table: TableDescription): string[] {
  const find = (name: string) => table.columns.find((column) => column.name === name);
  const seconds = (name: string) => `to_unixtime(${find(name) ? instant(find(name)!) : name})`;
  const optional = (name: string) => (find(name) ? `coalesce(${name}::text, '')` : "''");
  return [
    "site_id::text",
    "coalesce(parameter::text, '')",
    seconds("from_utc"),
    seconds("to_utc"),
    optional("reason"),
    optional("channel"),
  ];
}
