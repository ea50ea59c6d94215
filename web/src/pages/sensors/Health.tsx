// Lists the sensors to distrust, from `TABLE_health`.

import { BellPlus, CircleCheck } from "lucide-preact";
import { mayWrite } from "../../api/http";
import { select } from "../../api/select";
import { localTime } from "../../api/timeZone";
import { capitalize, count } from "../../lib/format";
import { useRefreshed, useTicks } from "../../lib/refresh";
import { href } from "../../lib/router";
import { identifier } from "../../lib/sql";
import { Badge, Card, Empty, Failure, Pending, Scroll } from "../../ui/content";
import { mapLink, siteLabel } from "./sites";

const PROBLEMS_MAX = 2000;
/** The view reads days of readings, and its result changes slowly. */
const REFRESH_MS = 300_000;

export function Health({ table }: { table: string }) {
  const request = useRefreshed(table, (signal) => loadProblems(table, signal), useTicks(REFRESH_MS));
  const problems = request.data;
  const sensors = count(new Set(problems?.map(({ site_id }) => site_id)).size, "sensor");
  const addAlert = mayWrite.value && (
    <a class="button" href={href("alerts", { add: "health", table })}>
      <BellPlus />
      Add an alert
    </a>
  );
  return (
    <Card
      title="Sensors to distrust"
      note={problems?.length === PROBLEMS_MAX ? `first ${count(PROBLEMS_MAX, "problem")}` : problems && sensors}
      actions={addAlert}
      class="grow"
    >
      {problems && request.error && <Failure title="Cannot update the list" error={request.error} />}
      {!problems ? (
        <Pending request={request} what="the health of the sensors" />
      ) : problems.length === 0 ? (
        <Empty icon={CircleCheck} title="No problem was found">
          A sensor is listed here if it is silent, incomplete, out of range or stuck, if its channels differ, or if it
          seems to be indoors or unlike its neighbours. A table without a reading in the last three weeks is not
          examined.
        </Empty>
      ) : (
        <Scroll label="List of problems">
          <ul class="list problems">
            {problems.map((problem, index) => (
              <li key={index}>
                <a href={mapLink(table, problem.site_id, problem.parameter)} title="Show on the map">
                  <span class="row">
                    <strong>{siteLabel(problem)}</strong>
                    <Badge tone={problem.removesValues ? "bad" : "warn"} label={capitalize(problem.problem)} />
                  </span>
                  <span>{capitalize(problem.reason)}</span>
                  <span class="note">
                    {[
                      problem.parameter,
                      !Number.isNaN(problem.since_ms) && `Since ${localTime(problem.since_ms)}`,
                      problem.removesValues ? "The affected hours have no value" : "Notice only",
                    ]
                      .filter(Boolean)
                      .join(" · ")}
                  </span>
                </a>
              </li>
            ))}
          </ul>
        </Scroll>
      )}
    </Card>
  );
}

function loadProblems(table: string, signal: AbortSignal) {
  const sql = `SELECT site_id, site_name, parameter, problem, reason, to_unixtime(since_utc), removes_values
    FROM ${identifier(`${table}_health`)}
    ORDER BY removes_values DESC, since_utc DESC NULLS LAST, site_id, problem, parameter LIMIT ${PROBLEMS_MAX}`;
  return select(sql, "UTC", signal, (row) => ({
    site_id: row.text(0),
    site_name: row.text(1),
    parameter: row.text(2),
    problem: row.text(3),
    reason: row.text(4),
    since_ms: row.number(5) * 1000,
    removesValues: row.text(6) === "true",
  }));
}
