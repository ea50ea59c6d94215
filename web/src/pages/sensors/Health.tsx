// Lists the sensors to distrust, from `TABLE_health`, with their remedies.

import { BellPlus, CircleCheck } from "lucide-preact";
import { useState } from "preact/hooks";
import { mayAnnotate } from "../../api/http";
import { select } from "../../api/select";
import { localTime } from "../../api/timeZone";
import { capitalize, count } from "../../lib/format";
import { useRefreshed, useTicks } from "../../lib/refresh";
import { href } from "../../lib/router";
import { identifier } from "../../lib/sql";
import { Badge, Card, Empty, Failure, Pending, Scroll } from "../../ui/content";
import { loadFlags } from "../air/flags";
import { Remedies, type Problem } from "./Remedies";
import { describeRepairs } from "./RepairDialog";
import { mapLink, siteLabel } from "./sites";

const PROBLEMS_MAX = 2000;
/** The view reads days of readings, and its result changes slowly. */
const REFRESH_MS = 300_000;

export function Health({ table }: { table: string }) {
  const [changes, setChanges] = useState(0);
  const version = useTicks(REFRESH_MS) + changes;
  const request = useRefreshed(table, (signal) => loadProblems(table, signal), version);
  const flags = useRefreshed(table, (signal) => loadFlags(table, "", signal), version).data ?? [];
  const problems = request.data;
  const sensors = count(new Set(problems?.map(({ site_id }) => site_id)).size, "sensor");
  const addAlert = mayAnnotate.value && (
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
            {problems.map((problem) => (
              <li key={[problem.site_id, problem.parameter, problem.problem].join()}>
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
                  <LastRepair text={describeRepairs(flags, problem.site_id)[0]} />
                </a>
                {mayAnnotate.value && <Remedies {...{ table, problem }} onChange={() => setChanges(changes + 1)} />}
              </li>
            ))}
          </ul>
        </Scroll>
      )}
    </Card>
  );
}

function LastRepair({ text }: { text?: string }) {
  return text ? <span class="note">{text}</span> : null;
}

function loadProblems(table: string, signal: AbortSignal): Promise<Problem[]> {
  const sql = `SELECT site_id, site_name, parameter, problem, reason, to_unixtime(since_utc), removes_values, status
    FROM ${identifier(`${table}_health`)} LEFT JOIN
      (SELECT site_id::text AS id, site_status AS status FROM ${identifier(`${table}_site_details`)}) AS sites ON id = site_id
    ORDER BY removes_values DESC, since_utc DESC NULLS LAST, site_id, problem, parameter LIMIT ${PROBLEMS_MAX}`;
  return select(sql, "UTC", signal, (row) => ({
    site_id: row.text(0),
    site_name: row.text(1),
    parameter: row.text(2),
    problem: row.text(3),
    reason: row.text(4),
    since_ms: row.number(5) * 1000,
    removesValues: row.text(6) === "true",
    isPrivate: row.text(7) === "private",
  }));
}
