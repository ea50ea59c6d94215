// Quotes the names and values of generated SQL.

export function identifier(name: string): string {
  return `"${name.replaceAll('"', '""')}"`;
}

export function literal(text: string): string {
  return `'${text.replaceAll("'", "''")}'`;
}

/** Returns a statement that reads every partition of a table. `random()` prevents caches from answering it. */
export function fullScan(table: string): string {
  return `SELECT count(*) FROM ${identifier(table)} WHERE random() >= 0`;
}

export function firstRows(table: string): string {
  return `SELECT * FROM ${identifier(table)} LIMIT 1000`;
}
