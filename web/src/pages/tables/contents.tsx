// Queries a table or view for a sample of its rows, and for the statistics of its columns.

import { Rows3 } from "lucide-preact";
import { useState } from "preact/hooks";
import { runQuery, type Result } from "../../api/query";
import { timeZone } from "../../api/timeZone";
import type { TableDescription } from "../../api/types";
import { count, number } from "../../lib/format";
import { useRequest, type Loaded } from "../../lib/hooks";
import { identifier } from "../../lib/sql";
import { Empty, Failure, Headings, Notice, Pending, Scroll } from "../../ui/content";
import { Grid, type Sort } from "../../ui/Grid";

const SAMPLE_ROWS = 1000;

interface ContentProps {
  schema: TableDescription;
  /** Repeats the query when it changes. */
  version: string;
}

/** Shows the latest rows. The node sorts, so that a heading finds the extremes of the whole table. */
export function Rows({ schema, version }: ContentProps) {
  const time = schema.type === "table" ? schema.columns.findIndex(({ name }) => name === schema.time) : -1;
  const [sort, setSort] = useState<Sort | undefined>(time < 0 ? undefined : { column: time, isDescending: true });
  const order = sort ? ` ORDER BY ${sort.column + 1} ${sort.isDescending ? "DESC" : "ASC"} NULLS LAST` : "";
  const sql = `SELECT * FROM ${identifier(schema.name)}${order} LIMIT ${SAMPLE_ROWS}`;
  const rows = useRequest(
    schema.name,
    async (signal) => ({ sort, result: await runQuery(sql, { timeZone: timeZone.value, signal }) }),
    `${version} ${order} ${timeZone.value}`,
  );
  if (!rows.data) return <Pending request={rows} what="the rows" />;
  const { result } = rows.data;
  if (result.rows === 0) return <Empty icon={Rows3} title={`The ${schema.type} has no rows`} />;
  return (
    <>
      <StaleNotice result={result} />
      <Grid result={result} sort={rows.data.sort} onSort={setSort} />
      <footer class="note">
        {rows.data.sort !== sort
          ? "Sorting…"
          : `${result.rows < SAMPLE_ROWS ? "" : "The first "}${count(result.rows, "row")}. A heading sorts the whole ${schema.type}.`}
      </footer>
    </>
  );
}

/** The headings of the statistics, by their names in the result of `SUMMARIZE`. */
const STATISTICS = {
  min: "Minimum",
  max: "Maximum",
  avg: "Mean",
  q50: "Median",
  approx_unique: "Distinct",
  null_percentage: "NULL",
};

export function Columns({ schema, version }: ContentProps) {
  const summary = useRequest(
    schema.name,
    (signal) => runQuery(`SUMMARIZE ${identifier(schema.name)}`, { timeZone: timeZone.value, signal }),
    `${version} ${timeZone.value}`,
  );
  return (
    <>
      {summary.error && (
        <div class="body">
          <Failure title="Cannot compute the statistics" error={summary.error} />
        </div>
      )}
      {summary.data && <StaleNotice result={summary.data} />}
      <Scroll label="Columns and their statistics" class="grow">
        <table class="table statistics">
          <Headings names={["Column", "Type", "Role"]} numeric={Object.values(STATISTICS)} />
          <tbody>
            {schema.columns.map(({ name, type, role }) => (
              <tr key={name}>
                <th scope="row">
                  <code>{name}</code>
                </th>
                <td class="note">{type.toLowerCase().replace(" with time zone", "tz")}</td>
                <td class="note">{role}</td>
                {Object.keys(STATISTICS).map((statistic) => {
                  const text = statisticText(summary, name, statistic);
                  return (
                    <td key={statistic} class="numeric" title={text}>
                      {text}
                    </td>
                  );
                })}
              </tr>
            ))}
          </tbody>
        </table>
      </Scroll>
      <footer class="hint">Medians and distinct values are estimates.</footer>
    </>
  );
}

function statisticText({ data, error }: Loaded<Result>, column: string, statistic: string): string {
  if (!data) return error ? "–" : "…";
  const find = (name: string) => data.columns.find((column) => column.name === name)!;
  const row = Array.from({ length: data.rows }, (_, row) => find("column_name").text(row)).indexOf(column);
  const values = find(statistic);
  const text = row < 0 ? null : values.text(row);
  if (text === null) return "–";
  if (statistic === "null_percentage") return `${values.number(row)}%`;
  return values.kind === "number" ? number(values.number(row)) : text;
}

function StaleNotice({ result }: { result: Result }) {
  if (!result.stale) return null;
  return (
    <div class="body">
      <Notice tone="warn">This is possibly stale: {result.stale}.</Notice>
    </div>
  );
}
