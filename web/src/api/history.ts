// Keeps bounded histories of queries, team statistics and cluster events. A snapshot describes only the present.

import { signal } from "@preact/signals";
import { count } from "../lib/format";
import { isActive, linkName, linkStatus, NODES_LISTED_MAX, nodeStatus, type Tone } from "../lib/status";
import type { ClusterSnapshot, QuerySummary, TeamSnapshot } from "./types";

const QUERIES_MAX = 200;
const EVENTS_MAX = 50;
/** One minute of snapshots. */
const SAMPLES_MAX = 121;

export interface ClusterEvent {
  time_ms: number;
  tone: Tone;
  text: string;
}

export interface TeamSample {
  time_ms: number;
  teams: TeamSnapshot[];
}

/** Newest first. */
export const queries = signal<QuerySummary[]>([]);
/** Newest first. */
export const events = signal<ClusterEvent[]>([]);
/** Oldest first. */
export const teamSamples = signal<TeamSample[]>([]);

export function record(previous: ClusterSnapshot | null, next: ClusterSnapshot) {
  // An active query that is no longer listed has an unknown state, so it is dropped.
  const listed = new Set(next.queries.map((query) => query.id));
  const ended = queries.value.filter((query) => !isActive(query) && !listed.has(query.id));
  queries.value = [...next.queries, ...ended].slice(0, QUERIES_MAX).sort((a, b) => b.submitted_ms - a.submitted_ms);

  teamSamples.value = [...teamSamples.value, { time_ms: next.time_ms, teams: next.teams }].slice(-SAMPLES_MAX);

  if (!previous) return;
  const before = facts(previous);
  const changes = [...facts(next)]
    .filter(([subject, fact]) => before.get(subject)?.text !== fact.text)
    .map(([, fact]) => ({ ...fact, time_ms: next.time_ms }));
  if (changes.length > 0) events.value = [...changes, ...events.value].slice(0, EVENTS_MAX);
}

/** Describes the state of each node, link and table in one sentence. An event is a change of that sentence. */
function facts(cluster: ClusterSnapshot) {
  const facts = new Map<string, { tone: Tone; text: string }>();
  facts.set("leader", { tone: "info", text: `Node ${cluster.leader} is the Leader` });
  for (const { name, partitions, replicas, missing, repairing } of cluster.tables) {
    const [tone, state]: [Tone, string] = missing
      ? ["bad", `${count(missing, "partition")} missing`]
      : repairing
        ? ["warn", `repairing ${count(repairing, "partition")}`]
        : ["good", `${count(replicas, "replica")} of ${count(partitions, "partition")}`];
    facts.set(`table ${name}`, { tone, text: `Table ${name}: ${state}` });
  }
  for (const node of cluster.nodes) {
    const { tone, label } = nodeStatus(node);
    facts.set(`node ${node.id}`, { tone, text: `Node ${node.id} is ${label.toLowerCase()}` });
  }
  for (const link of cluster.links) {
    // In a large cluster, the events of links would displace those of nodes.
    if (cluster.nodes.length > NODES_LISTED_MAX && link.state !== "cut") continue;
    const text = `${link.adopted ? "Adopted link" : "Link"} ${linkName(link)} is ${link.state}`;
    facts.set(`link ${linkName(link)}`, { tone: linkStatus(link).tone, text });
  }
  return facts;
}
