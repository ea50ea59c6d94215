// `node read.mjs READER FILE` reads a file with a JavaScript library and prints its rows as JSON. A timestamp is
// printed as {"time": milliseconds}.
import { readFileSync } from "node:fs";
import * as arrow from "apache-arrow";
import * as flechette from "@uwdata/flechette";
import * as arquero from "arquero";
import { parquetReadObjects } from "hyparquet";
import { compressors } from "hyparquet-compressors";
import { readParquet } from "parquet-wasm/node";

const [reader, file] = process.argv.slice(2);
const bytes = () => new Uint8Array(readFileSync(file));
const isTime = (type) => /timestamp/i.test(String(type));

const ofArrow = (table) => {
  const columns = table.schema.fields.map((field, index) => [field.name, isTime(field.type), table.getChildAt(index)]);
  return Array.from({ length: table.numRows }, (_, row) =>
    Object.fromEntries(columns.map(([name, time, column]) => [name, time ? { time: Number(column.get(row)) } : column.get(row)])));
};

const readers = {
  "apache-arrow": () => ofArrow(arrow.tableFromIPC(bytes())),
  flechette: () => flechette.tableFromIPC(bytes(), { useDate: true }).toArray(),
  Arquero: () => arquero.fromArrow(bytes()).objects(),
  "Arquero CSV": () =>
    arquero.fromCSV(readFileSync(file, "utf8"), { parse: { aqs_id: String, full_aqs_id: String } }).objects(),
  hyparquet: async () => {
    const buffer = bytes().buffer;
    return parquetReadObjects({ file: buffer, compressors });
  },
  "parquet-wasm": () => ofArrow(arrow.tableFromIPC(readParquet(bytes()).intoIPCStream())),
};

const plain = (_, value) => (typeof value === "bigint" ? Number(value) : value);
const rows = await readers[reader]();
const cell = (value) => (value instanceof Date ? { time: value.getTime() } : value);
const shown = rows.map((row) => Object.fromEntries(Object.entries({ ...row }).map(([name, value]) => [name, cell(value)])));
process.stdout.write(JSON.stringify(shown, plain));
