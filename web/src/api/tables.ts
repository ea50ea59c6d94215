// Loads the schemas of the tables and views, and uploads files.

import { signal as createSignal } from "@preact/signals";
import { bytes } from "../lib/format";
import { useRequest, type Loaded } from "../lib/hooks";
import { tablesVersion } from "./cluster";
import { ApiError, getJson, postJson, type RequestOptions } from "./http";
import { rules } from "./rules";
import type { TableDescription, UploadReport } from "./types";

const reloads = createSignal(0);

/** Loads the tables again after a change that the snapshot of the cluster does not show. */
export function reloadTables() {
  reloads.value++;
}

/** Returns the tables and views, and loads them again when a table or `version` changes. */
export function useTables(version: number | string = 0): Loaded<TableDescription[]> {
  const load = (signal: AbortSignal) => getJson<TableDescription[]>("tables", signal);
  return useRequest("tables", load, `${version} ${tablesVersion.value} ${reloads.value}`);
}

/** Returns the air-quality views of a table, if it has them. */
export function builtInViews(tables: TableDescription[], table: string): TableDescription[] {
  const isBuiltIn = ({ type, definition }: TableDescription) => type === "view" && !definition;
  return ["sites", "hourly", "checked", "daily", "annual", "current", "health"].flatMap((suffix) =>
    tables.filter((view) => view.name === `${table}_${suffix}` && isBuiltIn(view)),
  );
}

/** Returns the views to list below a table. A table that was added to a network has none, since those include it. */
export function listedViews(tables: TableDescription[], table: string): TableDescription[] {
  const isAdded = tables.some(({ network }) => network?.added.includes(table));
  return isAdded ? [] : builtInViews(tables, table);
}

/** Imports a file, or only reads it if `params` have `dry_run`. */
export async function upload(table: string, file: File, params: RequestOptions["params"], signal?: AbortSignal) {
  if (file.size > rules.upload_bytes_max) {
    throw new ApiError(
      `The file has ${bytes(file.size)}, but the limit is ${bytes(rules.upload_bytes_max)}. Use overlay import.`,
    );
  }
  const options = { params: { ...params, file_name: file.name }, body: file, signal };
  return postJson<UploadReport>(`tables/${encodeURIComponent(table)}`, options);
}
