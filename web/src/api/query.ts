// Runs SQL statements. A result is returned only if it has arrived completely.

import { tableFromIPC } from "@uwdata/flechette";
import { resultColumn, type ResultColumn } from "../lib/columns";
import { bytes } from "../lib/format";
import { ApiError, getJson, request } from "./http";
import type { QueryDetail } from "./types";

/** A result is held in memory twice while it is assembled. */
const RESULT_BYTES_MAX = 512 * 2 ** 20;
const ID_LENGTH = 12;

export interface QueryOptions {
  timeZone: string;
  limit?: number;
  /** The client id. The nodes do not log the queries of the default one, because most pages poll. */
  client?: string;
  signal?: AbortSignal;
  /** Receives the number of bytes that have arrived. */
  onProgress?: (bytes: number) => void;
}

export interface Result {
  id: string;
  rows: number;
  bytes: number;
  columns: ResultColumn[];
  /** The reason why the result may lack acknowledged writes. */
  stale: string | null;
}

export async function runQuery(sql: string, options: QueryOptions): Promise<Result> {
  const { id, parts, size, stale } = await fetchResult(sql, "arrow", options);
  const buffer = new Uint8Array(size);
  let offset = 0;
  for (const part of parts) {
    buffer.set(part, offset);
    offset += part.length;
  }
  // These options keep 64-bit integers, timestamps and decimals exact.
  const table = tableFromIPC(buffer, { useBigInt: true, useBigIntTimestamp: true, useDecimalInt: true });
  const columns = table.schema.fields.map((field, index) => resultColumn(field, table.getChildAt(index)));
  return { id, rows: table.numRows, bytes: size, columns, stale };
}

/** Returns the encoded result in the pieces in which it arrived. */
export async function fetchResult(sql: string, format: string, options: QueryOptions) {
  const { timeZone, limit, signal, onProgress, client = "console" } = options;
  const params = { format, tz: timeZone, limit, client };
  const response = await request("POST", "query", { params, body: sql, signal });
  const id = response.headers.get("overlay-query-id")?.slice(0, ID_LENGTH) ?? "";
  const reader = response.body!.getReader();
  const parts: Uint8Array<ArrayBuffer>[] = [];
  let size = 0;
  for (;;) {
    const { done, value } = await reader.read().catch(async (error: unknown) => {
      throw signal?.aborted ? error : await incompleteError(id, size);
    });
    if (done) return { id, parts, size, stale: response.headers.get("overlay-stale") };
    parts.push(value);
    size += value.length;
    if (size > RESULT_BYTES_MAX) {
      await reader.cancel();
      throw new ApiError(
        `The result exceeds the console's limit of ${bytes(RESULT_BYTES_MAX)}. ` +
          "Select fewer rows or columns, or run overlay sql -o FILE.",
      );
    }
    onProgress?.(size);
  }
}

/** Explains an aborted body. The response cannot carry the cause, but the Leader's record of the query has it. */
async function incompleteError(id: string, size: number): Promise<ApiError> {
  const query = await getJson<QueryDetail>(`queries/${id}`, AbortSignal.timeout(2000)).catch(() => null);
  const cause = query?.error ?? "Run the statement again.";
  return new ApiError(
    `The result broke off after ${bytes(size)} and was discarded because it is incomplete.\n${cause}`,
  );
}
