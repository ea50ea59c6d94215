// Names the states of nodes, links, tables and queries, so that every page describes them in the same words.

import type {
  ClusterSnapshot,
  LinkSnapshot,
  NodeSnapshot,
  QuerySummary,
  Scan,
  TableSnapshot,
  TeamSnapshot,
} from "../api/types";
import { capitalize } from "./format";

/** The most nodes or routes that are shown in detail. Larger numbers are summarized. */
export const NODES_LISTED_MAX = 12;

export type Tone = "good" | "warn" | "bad" | "info" | "idle";

export interface Status {
  tone: Tone;
  label: string;
}

/** Returns what the cluster believes about a node, which lags behind an injected fault. */
export function nodeStatus(node: NodeSnapshot): Status {
  if (node.liveness === "left") return { tone: "idle", label: "Gone" };
  if (node.liveness === "down" || node.state === "dead") return { tone: "bad", label: "Down" };
  if (node.liveness === "suspect") return { tone: "warn", label: "Suspect" };
  if (node.state === "ready") return { tone: "good", label: "Ready" };
  return { tone: node.state === "unreachable" ? "warn" : "info", label: capitalize(node.state) };
}

/** Returns whether a path of live links leads from the reporting node to this one. */
export function isReachable(node: NodeSnapshot): boolean {
  return node.state !== "unreachable" && node.state !== "dead" && node.liveness !== "down";
}

export function nodeRole(node: NodeSnapshot, cluster: ClusterSnapshot): string {
  const standsIn = cluster.nodes.some((other) => other.role === "leader" && other.id !== node.id);
  if (node.id === cluster.leader) return standsIn ? "Acting Leader" : "Leader";
  return { leader: "Former Leader", team_leader: "Team leader", worker: "Worker" }[node.role];
}

export function linkName(link: LinkSnapshot): string {
  return `${link.a}–${link.b}`;
}

export function linkStatus(link: LinkSnapshot): Status {
  const tones = { up: "good", down: "bad", cut: "bad", unknown: "idle" } as const;
  return { tone: tones[link.state], label: capitalize(link.state) };
}

export function replicationStatus({ missing, repairing }: Pick<TableSnapshot, "missing" | "repairing">): Status {
  if (missing > 0) return { tone: "bad", label: `${missing} missing` };
  if (repairing > 0) return { tone: "warn", label: `${repairing} in repair` };
  return { tone: "good", label: "Available" };
}

/** Returns whether several teams want CPU time. A team on its own receives 100%, even for a single small query. */
export function isContested(teams: TeamSnapshot[]): boolean {
  return teams.filter((team) => team.share_received || team.queued).length > 1;
}

export function isActive(query: QuerySummary): boolean {
  return query.state === "accepted" || query.state === "running";
}

const QUERY_STATUSES: Record<QuerySummary["state"], Status> = {
  accepted: { tone: "idle", label: "Queued" },
  running: { tone: "info", label: "Running" },
  ready: { tone: "good", label: "Finished" },
  partial: { tone: "warn", label: "Partial" },
  cancelled: { tone: "warn", label: "Cancelled" },
  expired: { tone: "bad", label: "Expired" },
  failed: { tone: "bad", label: "Failed" },
};

export function queryStatus(query: QuerySummary): Status {
  return QUERY_STATUSES[query.state];
}

const SCAN_STATUSES: Record<Scan["outcome"], Status> = {
  running: { tone: "info", label: "Running" },
  answered: { tone: "good", label: "Answered" },
  failed: { tone: "bad", label: "Failed" },
  timed_out: { tone: "bad", label: "Timed out" },
  cancelled: { tone: "idle", label: "Cancelled" },
};

export function scanStatus(scan: Scan): Status {
  return SCAN_STATUSES[scan.outcome];
}
