// Chooses the first page of a single node: the map if there are readings with coordinates, and otherwise the tables.

import { useEffect } from "preact/hooks";
import { getJson, postJson } from "../api/http";
import { networksOf, rowsOf } from "../api/networks";
import type { TableDescription } from "../api/types";
import { useRequest } from "../lib/hooks";
import { href, replaceHash } from "../lib/router";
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

/** Returns the largest network that has coordinates, or null. */
async function findMappedTable(signal: AbortSignal): Promise<string | null> {
  const tables = await getJson<TableDescription[]>("tables", signal);
  const candidates = networksOf(tables).filter((network) => rowsOf(network) > 0);
  candidates.sort((a, b) => rowsOf(b) - rowsOf(a));
  for (const { name, position_query: body } of candidates.slice(0, CANDIDATES_MAX)) {
    const found = await postJson<unknown[]>("query", { params: { format: "json", client: "console" }, body, signal });
    if (found.length > 0) return name;
  }
  return null;
}
