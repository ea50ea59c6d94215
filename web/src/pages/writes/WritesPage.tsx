// Shows why devices are silent: the recent refusals on all nodes, and the last write of each token.

import { getJson, mayTend } from "../../api/http";
import { localTime } from "../../api/timeZone";
import { count, number } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { useTicks } from "../../lib/refresh";
import { Badge, Card, Notice, Pending, ScrollTable } from "../../ui/content";
import { OperatorHint } from "../../ui/controls";
import "./writes.css";

const REFRESH_MS = 2000;

/** The response of `/api/v1/writes`. Times are in Unix milliseconds. */
interface Report {
  tokens: { name: string; state: string; last_write: { time_ms: number; address: string | null } | null }[];
  refusals: {
    time_ms: number;
    count: number;
    node: string;
    token: string | null;
    address: string | null;
    table: string;
    reason: string;
    message: string;
    line: string;
  }[];
  unreachable: string[];
}

export function WritesPage() {
  const version = useTicks(REFRESH_MS);
  const request = useRequest(mayTend.value ? "writes" : null, (signal) => getJson<Report>("writes", signal), version);
  const report = request.data;
  return (
    <div class="page writes">
      <div class="stack">
        {report && report.unreachable.length > 0 && (
          <Notice tone="warn">
            No response from {report.unreachable.join(", ")}, whose writes and refusals are missing.
          </Notice>
        )}
        <Card title="Refused writes" class="grow" note="Since the nodes started">
          {!mayTend.value ? (
            <div class="body">
              <OperatorHint action="see refused writes" />
            </div>
          ) : report ? (
            <Refusals report={report} />
          ) : (
            <Pending request={request} what="the writes" />
          )}
        </Card>
        {report && report.tokens.length > 0 && (
          <Card title="Tokens" class="grow" note={count(report.tokens.length, "token")}>
            <Tokens report={report} />
          </Card>
        )}
      </div>
    </div>
  );
}

function Refusals({ report }: { report: Report }) {
  if (report.refusals.length === 0) return <div class="body">No write was refused.</div>;
  return (
    <ScrollTable label="List of refusals" names={["Time", "Count", "Token", "Address", "Node", "Table", "Reason"]}>
      {report.refusals.map((refusal, index) => (
        <tr key={index}>
          <td>{localTime(refusal.time_ms)}</td>
          <td>{number(refusal.count)}</td>
          <td>{refusal.token ?? "(unknown)"}</td>
          <td>{refusal.address}</td>
          <td>{refusal.node}</td>
          <td>{refusal.table}</td>
          <td class="cause">
            <div>
              <code>{refusal.reason}</code> {refusal.message}
            </div>
            {refusal.line && <code>{refusal.line}</code>}
          </td>
        </tr>
      ))}
    </ScrollTable>
  );
}

function Tokens({ report }: { report: Report }) {
  return (
    <ScrollTable label="List of tokens" names={["Token", "State", "Last write", "From", "Last refusal"]}>
      {report.tokens.map(({ name, state, last_write }) => {
        const refusal = report.refusals.find(({ token }) => token === name);
        return (
          <tr key={name}>
            <td>{name}</td>
            <td>
              <Badge tone={state === "valid" ? "good" : "idle"} label={state} />
            </td>
            <td>{last_write ? localTime(last_write.time_ms) : "None since the start"}</td>
            <td>{last_write?.address}</td>
            <td>{refusal && `${localTime(refusal.time_ms)} ${refusal.reason}`}</td>
          </tr>
        );
      })}
    </ScrollTable>
  );
}
