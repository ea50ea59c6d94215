// Loads the schemas of the tables and views.

import { useRequest, type Loaded } from "../lib/hooks";
import { tablesVersion } from "./cluster";
import { getJson } from "./http";
import type { TableDescription } from "./types";

/** Returns the tables and views, and loads them again when a table or `version` changes. */
export function useTables(version: number | string = 0): Loaded<TableDescription[]> {
  const load = (signal: AbortSignal) => getJson<TableDescription[]>("tables", signal);
  return useRequest("tables", load, `${version} ${tablesVersion.value}`);
}

/** Returns the air-quality views of a table, if it has them. */
export function builtInViews(tables: TableDescription[], table: string): TableDescription[] {
  const isBuiltIn = ({ type, definition }: TableDescription) => type === "view" && !definition;
  return ["sites", "hourly", "checked", "daily", "current", "health"].flatMap((suffix) =>
    tables.filter((view) => view.name === `${table}_${suffix}` && isBuiltIn(view)),
  );
}
