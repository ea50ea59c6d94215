// Calls the operations on a network, which are those of the commands.

import { sum } from "../lib/format";
import { snapshot } from "./cluster";
import { postJson, request, type RequestOptions } from "./http";
import type { Network, TableDescription } from "./types";

/** Returns each network once, however many tables it has. */
export function networksOf(tables: TableDescription[]): Network[] {
  // Until it has a table, a node lists an empty `observations` as the default of queries.
  const real = tables.filter((table) => table.name !== "observations" || table.is_declared || rowsOf(table) > 0);
  return real.flatMap(({ name, network }) => (network?.name === name ? [network] : []));
}

/** Counts the rows of a table or a network. The rows that sensors have just written are not counted yet. */
export function rowsOf({ name, added = [] }: { name: string; added?: string[] }): number {
  const tables = snapshot.peek()?.tables.filter((table) => table.name === name || added.includes(table.name));
  return sum(tables ?? [], ({ rows }) => rows);
}

/** Returns a string that changes with the layout, the flags, the calibrations and the sites of a network. */
export function versionOf({ layout_version, supporting_tables }: Network): string {
  return [layout_version, ...supporting_tables.map((name) => rowsOf({ name }))].join();
}

export async function read<T>(
  operation: string,
  table: string,
  params: RequestOptions["params"],
  signal?: AbortSignal,
): Promise<T> {
  return (await request("GET", `${operation}/${encodeURIComponent(table)}`, { params, signal })).json();
}

export async function change(operation: string, table: string, body: object) {
  await postJson(`${operation}/${encodeURIComponent(table)}`, { body: JSON.stringify(body) });
}
