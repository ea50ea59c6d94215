// Runs a query and converts its rows.

import { runQuery } from "./query";

/** The current row of a result. NULL is an empty string or NaN. */
export interface Row {
  text(column: number): string;
  number(column: number): number;
}

export async function select<T>(
  sql: string,
  timeZone: string,
  signal: AbortSignal,
  convert: (row: Row) => T,
): Promise<T[]> {
  const { rows, columns } = await runQuery(sql, { timeZone, signal });
  let index = 0;
  const row: Row = { text: (at) => columns[at]!.text(index) ?? "", number: (at) => columns[at]!.number(index) };
  const converted: T[] = [];
  for (; index < rows; index++) converted.push(convert(row));
  return converted;
}
