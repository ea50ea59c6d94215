// Checks that the node computes and the console draws, by reading the console's source.

import { expect, test } from "@playwright/test";
import { globSync, readFileSync } from "node:fs";
import { join } from "node:path";

const SOURCE = join(import.meta.dirname, "../src");
const VIEWS = "sites|site_states|site_details|hourly|checked|recent|daily|annual|current|health|flags|calibrations";
/** The name of a view of any table, as in `${table}_daily`. */
const VIEW_NAME = new RegExp(String.raw`(\}|["'\`])_(${VIEWS})\b`);
/** A search in a text of the node. Its facts are in fields, such as `reason` and `kind`. */
const SEARCH = "match|matchAll|includes|startsWith|indexOf|search|split|slice|replace";
const TEXT = "message|remedy|subject|settings";
const PARSING = new RegExp(String.raw`\b(${TEXT})\??\.(${SEARCH})\(|\.(exec|test)\([\w.?]*\b(${TEXT})\)`);
/** This looks only at the last character. */
const FULL_STOP = "/[.?!]$/.test(message)";

function linesWith(pattern: RegExp): string[] {
  const files = globSync("**/*.{ts,tsx}", { cwd: SOURCE });
  expect(files).toContain("main.tsx");
  return files.flatMap((file) => {
    const lines = readFileSync(join(SOURCE, file), "utf8").split("\n");
    return lines.filter((line) => pattern.test(line.replace(FULL_STOP, ""))).map((line) => `${file}: ${line.trim()}`);
  });
}

test("the console writes no SQL on the air-quality views", () => {
  expect("FROM ${identifier(`${table}_health`)}").toMatch(VIEW_NAME);
  expect(linesWith(VIEW_NAME)).toEqual([]);
});

test("the console parses no message", () => {
  for (const line of ["subject.startsWith(PREFIX)", "/(\\d+) days/.exec(error.message)"]) expect(line).toMatch(PARSING);
  expect(linesWith(PARSING)).toEqual([]);
});
