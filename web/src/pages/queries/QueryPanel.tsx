// Shows how one query ran: its timeline, chunks, coverage and plan.

import { Ban } from "lucide-preact";
import { useRef } from "preact/hooks";
import { snapshot } from "../../api/cluster";
import { getJson, isOperator, request } from "../../api/http";
import type { Coverage, QueryDetail } from "../../api/types";
import { bytes, capitalize, count, duration, number, sum } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { isActive, queryStatus } from "../../lib/status";
import { Badge, Card, Figures, Notice, Pending, Scroll, Team } from "../../ui/content";
import { Button, OperatorHint } from "../../ui/controls";
import { report } from "../../ui/toast";
import { Timeline } from "./Timeline";

/** A client may read chunks after its query has ended, so the details are refreshed for this much longer. */
const DELIVERY_MS = 5000;

export function QueryPanel({ id }: { id: string }) {
  const { time_ms } = snapshot.value!;
  const refreshed_ms = useRef(time_ms);
  const path = encodeURIComponent(id);
  const detail = useRequest(id, (signal) => getJson<QueryDetail>(`queries/${path}`, signal), refreshed_ms.current);
  const query = detail.data;
  if (query && (isActive(query) || time_ms < query.submitted_ms + query.elapsed_ms + DELIVERY_MS)) {
    refreshed_ms.current = time_ms;
  }
  if (!query) {
    return (
      <Card title={`Query ${id}`}>
        <Pending request={detail} what="the query" />
      </Card>
    );
  }

  async function cancel() {
    await request("POST", `cancel/${path}`);
    return `Cancelled query ${id}.`;
  }
  const cancelButton = isActive(query) && (
    <Button icon={Ban} kind="danger" isAllowed={isOperator.value} onClick={() => report(cancel)}>
      Cancel
    </Button>
  );
  return (
    <Card title={`Query ${id}`} note={<Badge {...queryStatus(query)} />} actions={cancelButton}>
      <Scroll label="Details of the query" class="body">
        {isActive(query) && <OperatorHint action="cancel the query" />}
        <pre class="statement">{query.statement}</pre>
        {query.error && (
          <Notice tone="bad">
            <pre>{query.error}</pre>
          </Notice>
        )}
        <Figures
          items={{
            Team: <Team name={query.team} />,
            Elapsed: duration(query.elapsed_ms),
            Queued: duration(query.queued_ms),
            Scanned: count(query.rows_scanned, "row"),
            ...(query.shuffles.length > 0 && { Shuffled: bytes(sum(query.scans, (scan) => scan.bytes_sent)) }),
            Returned: count(query.rows, "row"),
            ...linkFigures(query),
          }}
        />
        <Timeline query={query} />
        <div class="query-columns">
          <Chunks query={query} />
          <CoverageBar query={query} />
        </div>
        <div class="section">
          <h3>Plan</h3>
          {query.plan.length > 0 ? <Plan operators={query.plan} /> : <p class="hint">No plan was recorded.</p>}
        </div>
      </Scroll>
    </Card>
  );
}

/** Returns the rows that were sent over each link, before any compression or merging on the way. */
function linkFigures({ scans }: QueryDetail): Record<string, string> {
  const sent = new Map<string, number>();
  for (const { route, bytes_sent } of scans) {
    for (let hop = 1; hop < route.length; hop++) {
      const label = `Link ${[route[hop - 1], route[hop]].sort().join("–")}`;
      sent.set(label, (sent.get(label) ?? 0) + bytes_sent);
    }
  }
  return Object.fromEntries([...sent].sort().map(([label, total]) => [label, bytes(total)]));
}

function Chunks({ query: { chunks, chunk_count } }: { query: QueryDetail }) {
  const sizes = chunks.map((chunk) => chunk.rows);
  const [least, most] = [Math.min(...sizes), Math.max(...sizes)];
  const range = `${least < most ? `${number(least)} to ` : ""}${count(most, "row")}`;
  const total = bytes(sum(chunks, (chunk) => chunk.bytes));
  return (
    <div class="section">
      <h3>
        Chunks <span class="note">{number(chunk_count)} delivered</span>
      </h3>
      {chunks.length === 0 ? (
        <p class="hint">No chunk has been delivered.</p>
      ) : (
        <>
          <div class="chunks" role="img" aria-label={`Rows per chunk: ${sizes.join(", ")}`}>
            {chunks.map(({ index, rows, bytes: size, sent_ms }) => (
              <span
                key={index}
                style={{ height: `${(100 * rows) / Math.max(most, 1)}%` }}
                title={`Chunk ${index}: ${count(rows, "row")}, ${bytes(size)}, sent after ${duration(sent_ms)}`}
              />
            ))}
          </div>
          <p class="hint">
            {chunks.length < chunk_count && `The first ${chunks.length}: `}
            {range} per chunk, {total} in total
          </p>
        </>
      )}
    </div>
  );
}

function CoverageBar({ query }: { query: QueryDetail }) {
  const { coverage } = query;
  const parts = coverage && [
    { name: "answered", size: coverage.answered },
    { name: "pruned", size: coverage.pruned },
    { name: "not needed", size: coverage.not_needed },
    { name: "missing", size: coverage.missing },
  ];
  return (
    <div class="section">
      <h3>Coverage {coverage && <span class="note">{count(coverage.partitions, "partition")}</span>}</h3>
      {parts ? (
        <>
          <div class="coverage-bar">
            {parts.map(({ name, size }) => size > 0 && <span key={name} data-part={name} style={{ flexGrow: size }} />)}
          </div>
          <ul class="coverage-legend row">
            {parts.map(({ name, size }) => (
              <li key={name}>
                <span data-part={name} /> {number(size)} {name}
              </li>
            ))}
          </ul>
          <Gaps coverage={coverage} />
        </>
      ) : (
        <p class="hint">
          {isActive(query)
            ? "Coverage is checked when the query ends."
            : "The query ended before coverage was checked."}
        </p>
      )}
    </div>
  );
}

/** Lists the missing partitions by their cause. */
function Gaps({ coverage: { gaps, missing } }: { coverage: Coverage }) {
  const causeOf = ({ node, message }: Coverage["gaps"][number]) =>
    node ? `On ${node}: ${message}` : capitalize(message);
  return (
    <>
      {[...new Set(gaps.map(causeOf))].map((cause) => (
        <div key={cause} class="hint">
          <p>{cause}</p>
          <ul class="row gaps" aria-label="Missing partitions">
            {gaps.map((gap, index) => causeOf(gap) === cause && <li key={index}>{gap.date}</li>)}
          </ul>
        </div>
      ))}
      {missing > gaps.length && <p class="hint">And {count(missing - gaps.length, "other partition")}.</p>}
    </>
  );
}

/** Nests operators that are given in pre-order. */
function Plan({ operators }: { operators: QueryDetail["plan"] }) {
  const roots = operators.flatMap(({ depth }, index) => (depth <= operators[0]!.depth ? [index] : []));
  return (
    <ul class="plan">
      {roots.map((start, index) => {
        const [root, ...below] = operators.slice(start, roots[index + 1]);
        return (
          <li key={start}>
            <p>
              <strong>{root!.operator}</strong> <code>{root!.details}</code>
            </p>
            {below.length > 0 && <Plan operators={below} />}
          </li>
        );
      })}
    </ul>
  );
}
