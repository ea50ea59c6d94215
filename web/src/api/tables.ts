// Loads the schemas of the tables.

import { useRequest, type Loaded } from "../lib/hooks";
import { tablesVersion } from "./cluster";
import { getJson } from "./http";
import type { TableDescription } from "./types";

/** Returns the tables, and loads them again when one changes. */
export function useTables(): Loaded<TableDescription[]> {
  return useRequest("tables", (signal) => getJson<TableDescription[]>("tables", signal), tablesVersion.value);
}
