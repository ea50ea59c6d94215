// The statement, its history and its latest run. They outlive the page, so a query keeps running in the background.

import { signal } from "@preact/signals";
import { fetchResult, runQuery, type Result } from "../../api/query";
import { statementTimeZone } from "../../api/timeZone";
import { saveFile } from "../../lib/files";
import { bytes } from "../../lib/format";
import { stored } from "../../lib/stored";
import type { ChartSettings } from "./chartSettings";
import { statementAt } from "./statements";

export const ROWS_MAX = 2_000_000;
const HISTORY_MAX = 50;

export type Run =
  | { state: "none" | "cancelled" }
  | { state: "running"; controller: AbortController; bytes: number }
  | { state: "failed"; error: Error }
  | {
      state: "done";
      result: Result;
      isCut: boolean;
      statement: string;
      /** Whether the editor held other statements too. */
      hasOthers: boolean;
      timeZone: string;
      elapsed_ms: number;
    };

export const statement = stored("statement", "");
/** The offset of the editor's cursor. */
export const cursor = signal(0);
/** Newest first. */
export const history = stored<{ statement: string; time_ms: number }[]>("history", []);
export const run = signal<Run>({ state: "none" });
export const view = signal<"Table" | "Chart">("Table");
/** The latest choice of the user or of a link. It applies to every result that has its columns. */
export const chartSettings = signal<ChartSettings | null>(null);
/** The number of statements that have ended. Any of them may have created or dropped a view. */
export const runCount = signal(0);

/** Returns the statement at the cursor. The editor may hold several. */
export function currentStatement(): string {
  return statementAt(statement.value, cursor.value);
}

export async function execute() {
  const text = currentStatement();
  if (!text || run.value.state === "running") return;
  const hasOthers = [0, Infinity].some((offset) => statementAt(statement.value, offset) !== text);
  const earlier = history.value.filter((entry) => entry.statement !== text);
  history.value = [{ statement: text, time_ms: Date.now() }, ...earlier].slice(0, HISTORY_MAX);

  const controller = new AbortController();
  const onProgress = (bytes: number) => (run.value = { state: "running", controller, bytes });
  const cancelled = new Promise<never>((_, reject) => (controller.signal.onabort = reject));
  onProgress(0);
  try {
    const queryTimeZone = await Promise.race([statementTimeZone(), cancelled]);
    const start_ms = performance.now();
    // One more row reveals whether the limit has cut the result.
    const all = await runQuery(text, {
      timeZone: queryTimeZone,
      limit: ROWS_MAX + 1,
      client: "console-sql",
      signal: controller.signal,
      onProgress,
    });
    const result = { ...all, rows: Math.min(all.rows, ROWS_MAX) };
    const elapsed_ms = performance.now() - start_ms;
    run.value = {
      state: "done",
      result,
      isCut: all.rows > ROWS_MAX,
      statement: text,
      hasOthers,
      timeZone: queryTimeZone,
      elapsed_ms,
    };
  } catch (error) {
    run.value = controller.signal.aborted ? { state: "cancelled" } : { state: "failed", error: error as Error };
  }
  runCount.value++;
}

/** Runs a statement again, without a row limit, and saves the result once it is complete. Returns a message. */
export async function download(text: string, timeZone: string, format: string): Promise<string> {
  const { parts, size, stale } = await fetchResult(text, format, { timeZone });
  // `.arrow` denotes the file format, and the node sends the stream format.
  const name = `result.${format === "arrow" ? "arrows" : format}`;
  saveFile(name, new Blob(parts));
  return `Downloaded ${name} (${bytes(size)}).${stale ? ` It is possibly stale: ${stale}.` : ""}`;
}
