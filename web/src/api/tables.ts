// Loads the schemas of the tables and views.

import { useRequest, type Loaded } from "../lib/hooks";
import { tablesVersion } from "./cluster";
import { getJson } from "./http";
import type { TableDescription } from "./types";

/** Returns the tables and views, and loads them again when a table or `version` changes. */
export function useTables(version = 0): Loaded<TableDescription[]> {
  const load = (signal: AbortSignal) => getJson<TableDescription[]>("tables", signal);
  return useRequest("tables", load, `${version} ${tablesVersion.value}`);
}
