// Chooses the first page of a single node: the map if there are readings with coordinates, and otherwise the tables.

import { useEffect } from "preact/hooks";
import { snapshot } from "../api/cluster";
import { getJson, postJson } from "../api/http";
import { builtInViews } from "../api/tables";
import type { TableDescription } from "../api/types";
import { useRequest } from "../lib/hooks";
import { href, replaceHash } from "../lib/router";
import { identifier } from "../lib/sql";
import { Loading } from "../ui/content";

/** The number of tables that are searched for coordinates, and the time after which Tables opens regardless. */
const CANDIDATES_MAX = 8;
const SEARCH_MAX_MS = 5000;

export function Home() {
  const { data, error } = useRequest("home", (signal) =>
    findMappedTable(AbortSignal.any([signal, AbortSignal.timeout(SEARCH_MAX_MS)])),
  );
  useEffect(() => {
    if (data !== undefined || error) replaceHash("", data ? href("air", { table: data }) : href("tables"));
  }, [data, error]);
  return <Loading />;
}

/** Returns the largest table that has air-quality views and coordinates, or null. */
async function findMappedTable(signal: AbortSignal): Promise<string | null> {
  const tables = await getJson<TableDescription[]>("tables", signal);
  const rows = ({ name }: TableDescription) => snapshot.peek()!.tables.find((table) => table.name === name)?.rows ?? 0;
  const candidates = tables.filter((table) => rows(table) > 0 && builtInViews(tables, table.name).length > 0);
  for (const { name, is_declared } of candidates.sort((a, b) => rows(b) - rows(a)).slice(0, CANDIDATES_MAX)) {
    // The coordinates of a declared table can have any name, and those of any table can be in another.
    const hasEdits = tables.some((table) => table.name === `${name}_site_edits`);
    const body = `SELECT 1 FROM ${identifier(is_declared || hasEdits ? `${name}_sites` : name)} WHERE latitude IS NOT NULL LIMIT 1`;
    const found = await postJson<unknown[]>("query", { params: { format: "json", client: "console" }, body, signal });
    if (found.length > 0) return name;
  }
  return null;
}
