// The Cluster page: the overlay graph, with recent queries and events or the details of a selection.

import { Activity, Send } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { snapshot } from "../../api/cluster";
import { events, queries } from "../../api/history";
import { getJson, request } from "../../api/http";
import { timeOfDay } from "../../api/timeZone";
import type { ClusterSnapshot, NodeSnapshot, QuerySummary, TableDescription } from "../../api/types";
import { bytes, count, duration, sum } from "../../lib/format";
import { href, route, setParams } from "../../lib/router";
import { identifier } from "../../lib/sql";
import { linkName, NODES_LISTED_MAX, nodeStatus, queryStatus, replicationStatus } from "../../lib/status";
import { Badge, Card, Empty, Figures, Routes, Scroll, ToneIcon } from "../../ui/content";
import { Button } from "../../ui/controls";
import { report } from "../../ui/toast";
import "./cluster.css";
import { HealButton } from "./faults";
import { Graph } from "./Graph";
import { compareIds } from "./layout";
import { LinkPanel, NodePanel } from "./panels";

const RECENT_QUERIES_MAX = 8;
/** The number of nodes that the summary names for each state. */
const NAMES_MAX = 20;

export function ClusterPage() {
  const cluster = snapshot.value!;
  const selected = route.value.params.select;
  const node = cluster.nodes.find((node) => node.id === selected);
  const link = cluster.links.find((link) => linkName(link) === selected);
  const [pointedId, setPointedId] = useState<string>();
  const traced = queries.value.find((query) => query.id === pointedId) ?? queries.value.find(hasRoutes);

  // On a phone, the details are below the graph.
  const side = useRef<HTMLDivElement>(null);
  useEffect(() => {
    if (selected) side.current!.querySelector(".card > header")?.scrollIntoView({ block: "center" });
  }, [selected]);

  const actions = (
    <>
      <SendButton cluster={cluster} />
      {cluster.faults && <HealButton />}
    </>
  );
  return (
    <div class="page cluster-page">
      <div class="stack">
        <Summary cluster={cluster} />
        <Card
          title="Overlay graph"
          note={(node && events.value[0]?.text) || "Select a node or a link"}
          actions={actions}
          class="grow"
        >
          <Graph
            cluster={cluster}
            selected={selected}
            traced={traced}
            onSelect={(name) => setParams({ select: name === selected ? undefined : name })}
          />
          <footer class="graph-legend note">
            <span class="up">
              {cluster.nodes.length > NODES_LISTED_MAX ? "Link of the selected node" : "Link and round trip"}
            </span>
            <span class="down">Down or cut</span>
            {cluster.links.some((link) => link.state === "unknown") && <span class="unknown">Unknown</span>}
            <span class="adopted">Adopted</span>
            <span class="traced">
              Route of the {traced && traced.id === pointedId ? "selected" : "latest"} query
              {traced && traced.routes.length > NODES_LISTED_MAX && " to the selected node"}
            </span>
            {traced?.failed_routes[0] && <span class="lost">Failed request</span>}
            {traced?.shuffles[0] && <span class="shuffled">Shuffle, up to {bytes(traced.shuffles[0].bytes)}</span>}
          </footer>
        </Card>
      </div>
      <div ref={side} class="stack">
        {node ? (
          <NodePanel key={node.id} node={node} cluster={cluster} />
        ) : (
          <>
            {link ? <LinkPanel link={link} /> : <RecentQueries onPoint={setPointedId} />}
            <Events />
          </>
        )}
      </div>
    </div>
  );
}

function Summary({ cluster }: { cluster: ClusterSnapshot }) {
  const { nodes, tables, teams } = cluster;
  const ready = nodes.filter((node) => nodeStatus(node).tone === "good");
  const replication = replicationStatus({
    missing: sum(tables, (table) => table.missing),
    repairing: sum(tables, (table) => table.repairing),
  });
  const total = <K extends string>(items: Record<K, number>[], field: K) => sum(items, (item) => item[field]);
  return (
    <section class="card summary" aria-label="Summary">
      <Figures
        items={{
          Nodes: `${ready.length} of ${nodes.length} ready`,
          Data: count(total(tables, "rows"), "row"),
          Storage: (
            <>
              {count(total(tables, "partitions"), "partition")}{" "}
              {total(tables, "partitions") > 0 && <Badge {...replication} />}
            </>
          ),
          Queries: `${total(teams, "running")} running, ${total(teams, "queued")} queued`,
        }}
      />
      <NotableNodes nodes={nodes} />
    </section>
  );
}

/** Names the nodes of a large cluster that are not ready, and the voters unless all nodes vote. */
function NotableNodes({ nodes }: { nodes: NodeSnapshot[] }) {
  const unready = nodes.filter((node) => nodes.length > NODES_LISTED_MAX && nodeStatus(node).tone !== "good");
  const labels = [...new Set(unready.map((node) => nodeStatus(node).label))].sort();
  const voters = nodes.filter((node) => node.is_voter);
  const hasVoters = voters.length > 0 && voters.length < nodes.length;
  if (labels.length === 0 && !hasVoters) return null;
  return (
    <ul class="notable-nodes">
      {labels.map((label) => {
        const group = unready.filter((node) => nodeStatus(node).label === label);
        return (
          <li key={label}>
            <Badge {...nodeStatus(group[0]!)} /> <NodeNames nodes={group} />
          </li>
        );
      })}
      {hasVoters && (
        <li>
          <span class="note">Voters</span> <NodeNames nodes={voters} />
        </li>
      )}
    </ul>
  );
}

function NodeNames({ nodes }: { nodes: NodeSnapshot[] }) {
  const ids = nodes.map((node) => node.id).sort(compareIds);
  return (
    <>
      {ids.slice(0, NAMES_MAX).map((id) => (
        <a key={id} href={href("cluster", { select: id })}>
          {id}
        </a>
      ))}
      {ids.length > NAMES_MAX && `and ${ids.length - NAMES_MAX} more`}
    </>
  );
}

function SendButton({ cluster }: { cluster: ClusterSnapshot }) {
  const table = cluster.tables.toSorted((a, b) => b.partitions - a.partitions)[0]?.name;
  async function send() {
    const described = (await getJson<TableDescription[]>("tables")).find(({ name }) => name === table);
    if (!described) throw new Error(`table ${table} no longer exists`);
    const params = { format: "json", client: "console" };
    const response = await request("POST", "query", { params, body: columnScan(described) });
    const [row]: { row_count: number }[] = await response.json();
    return `Scanned ${count(row!.row_count, "row")} of ${table}.`;
  }
  return (
    <Button icon={Send} disabled={!table} onClick={() => report(send)}>
      Send a query
    </Button>
  );
}

/** Returns a statement for which the nodes must read a column. Statistics alone could answer a count or a maximum. */
function columnScan({ name, columns }: TableDescription): string {
  const numbers = columns.filter(({ type }) => /INT$|^(INTEGER|DOUBLE|REAL|FLOAT|DECIMAL)/.test(type));
  const number = numbers.find((column) => !/^(lat|lon|lng)/i.test(column.name)) ?? numbers[0];
  const aggregate = number ? `avg(${identifier(number.name)})` : `count(DISTINCT ${identifier(columns[0]!.name)})`;
  return `SELECT ${aggregate}, count(*) AS row_count FROM ${identifier(name)}`;
}

function hasRoutes(query: QuerySummary): boolean {
  return query.routes.length + query.failed_routes.length > 0;
}

function RecentQueries({ onPoint }: { onPoint: (id: string | undefined) => void }) {
  const recent = queries.value.slice(0, RECENT_QUERIES_MAX);
  return (
    <Card title="Recent queries" class="grow recent">
      {recent.length === 0 ? (
        <Empty icon={Activity} title="No queries yet">
          Queries from every client appear here, and travel along their routes in the graph.
        </Empty>
      ) : (
        <ul class="list scroll" onMouseLeave={() => onPoint(undefined)} onFocusOut={() => onPoint(undefined)}>
          {recent.map((query) => (
            <li key={query.id} onMouseEnter={() => onPoint(query.id)} onFocusIn={() => onPoint(query.id)}>
              <a href={href("queries", { id: query.id })}>
                <span class="recent-query">
                  <ToneIcon tone={queryStatus(query).tone} />
                  <span class="visually-hidden">{queryStatus(query).label}</span>
                  <code class="truncate">{query.statement}</code>
                  <span class="note">{duration(query.elapsed_ms)}</span>
                </span>
                {hasRoutes(query) && <Routes routes={query.routes} failed={query.failed_routes} />}
              </a>
            </li>
          ))}
        </ul>
      )}
    </Card>
  );
}

function Events() {
  return (
    <Card title="Events" note="since the console opened" class="grow">
      {events.value.length === 0 ? (
        <p class="empty">Nothing has changed. Failures, repairs and new Leaders appear here.</p>
      ) : (
        <Scroll label="List of events">
          <ol class="events">
            {events.value.map(({ time_ms, tone, text }) => (
              <li key={`${time_ms} ${text}`}>
                <time class="note">{timeOfDay(time_ms)}</time>
                <ToneIcon tone={tone} />
                {text}
              </li>
            ))}
          </ol>
        </Scroll>
      )}
    </Card>
  );
}
