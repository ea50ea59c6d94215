// The JSON types of the HTTP API, as far as the console uses them. /api/v1/openapi.json has the details.

export interface ClusterSnapshot {
  time_ms: number;
  served_by: string;
  /** The Leader, unless it is unreachable. In that case `queries` and `teams` are empty. */
  reported_by: string;
  leader: string;
  /** The reason why `reported_by` has no majority, if it has none. */
  no_majority: string | null;
  faults: boolean;
  strategies: Strategies;
  nodes: NodeSnapshot[];
  links: LinkSnapshot[];
  teams: TeamSnapshot[];
  tables: TableSnapshot[];
  /** The newest active queries and the last ones that ended. */
  queries: QuerySummary[];
}

export type StrategyKind = "forwarding" | "chunking" | "fairness";
export type Strategies = Record<StrategyKind, string>;
export type StrategyChoices = Record<StrategyKind, { name: string; help: string }[]>;

export interface NodeSnapshot {
  id: string;
  /** The configured role. `ClusterSnapshot.leader` names the acting Leader. */
  role: "leader" | "team_leader" | "worker";
  team: string;
  address: string;
  state: "waiting" | "loading" | "ready" | "draining" | "unreachable" | "dead";
  liveness: "joining" | "alive" | "suspect" | "down" | "left";
  liveness_reason: string;
  partitions: number;
  rows: number;
  cores: number;
  is_voter: boolean;
  paused: boolean;
  delay_ms: number;
  metrics: NodeMetrics | null;
}

export interface NodeMetrics {
  active: number;
  queued: number;
  average_ms: number;
  cpu_ms: number | null;
  memory_bytes: number | null;
  data_bytes: number;
  rows_per_s: number;
  bytes_per_s: number;
  uptime_ms: number;
}

export interface LinkSnapshot {
  a: string;
  b: string;
  state: "up" | "down" | "cut" | "unknown";
  adopted: boolean;
  round_trip_ms: number | null;
}

export interface TeamSnapshot {
  team: string;
  weight: number;
  running: number;
  queued: number;
  admitted: number;
  rejected: number;
  /** Fractions of the CPU time of the last 3 s, or null while nothing runs. */
  share_received: number | null;
  share_due: number | null;
  latency_p50_ms: number | null;
  latency_p99_ms: number | null;
}

export interface TableSnapshot {
  name: string;
  rows: number;
  partitions: number;
  replicas: number;
  /** Numbers of partitions. */
  missing: number;
  repairing: number;
  is_supporting: boolean;
}

export interface QuerySummary {
  id: string;
  state: "accepted" | "running" | "ready" | "partial" | "cancelled" | "expired" | "failed";
  team: string;
  statement: string;
  submitted_ms: number;
  queued_ms: number;
  elapsed_ms: number;
  rows: number;
  rows_scanned: number;
  cached: boolean;
  /** One path from the Leader for each node that scans. */
  routes: string[][];
  /** The paths of the scans that failed or timed out, each up to the node at fault. */
  failed_routes: string[][];
  /** Largest first. */
  shuffles: { from: string; to: string; bytes: number }[];
  error: string | null;
}

export interface QueryDetail extends QuerySummary {
  planning_ms: number | null;
  scans: Scan[];
  chunk_count: number;
  chunks: { index: number; rows: number; bytes: number; sent_ms: number }[];
  coverage: Coverage | null;
  /** The operators in pre-order. */
  plan: { depth: number; operator: string; details: string }[];
}

/** Times are measured on the Leader, from the submission of the query. */
export interface Scan {
  node: string;
  route: string[];
  start_ms: number;
  end_ms: number;
  outcome: "running" | "answered" | "failed" | "timed_out" | "cancelled";
  error: string | null;
  /** The positions in `scans` of its retries, which are always later ones. */
  replaced_by: number[];
  cpu_ms: number;
  rows_scanned: number;
  bytes_sent: number;
}

export interface Coverage {
  partitions: number;
  answered: number;
  pruned: number;
  not_needed: number;
  missing: number;
  gaps: { date: string; node: string | null; message: string }[];
}

export interface Column {
  name: string;
  type: string;
  role: "time" | "tag" | "field";
}

export interface TableDescription {
  name: string;
  type: "table" | "view";
  /** The query of a view, unless it is built in. */
  definition: string | null;
  time: string | null;
  key: string[];
  granularity: string | null;
  /** Whether `overlay table declare` has named its air-quality columns. */
  is_declared?: boolean;
  /** Every table with air-quality views belongs to a network. */
  network?: Network | null;
  /** The name of the index on the table's public page, if it has one. */
  public_index?: string | null;
  columns: Column[];
}

export interface Network {
  /** The name of its first table. */
  name: string;
  added: string[];
  /** The names of its jurisdiction, and of the index that this has. */
  jurisdiction: string;
  index: string;
  /** The tables with its flags, calibrations and sites. They need not exist. */
  supporting_tables: string[];
  /** Changes when the meaning of a column does. */
  layout_version: string;
  /** The column of site IDs in its first table. */
  site_column: string | null;
  /** Whether some table is known not to be an agency's, and whether some may be. */
  has_sensors: boolean;
  may_have_monitors: boolean;
  may_have_positions: boolean;
}

export interface TableChange {
  table: string;
  version: number;
  time_ms: number;
  user: string;
  /** The operation, such as `import` or `undo 3`. */
  change: string;
  inserted: number;
  updated: number;
  deleted: number;
  /** The number of rows afterwards, or null if the change removed the table. */
  rows: number | null;
  undone_by: number | null;
}

export interface PartitionStatus {
  table: string;
  date: string;
  partition: string;
  rows: number;
  replica_nodes: string[];
  placed: string[];
  on_disk: string[];
  quarantined: string[];
  last_replica_nodes: string[];
}

export interface UploadReport extends Omit<TableDescription, "name" | "type" | "definition"> {
  table: string;
  layout: string | null;
  assumptions: string[];
  formats: string[];
  columns: (Column & { is_added: boolean })[];
  varying_columns: string[];
  first_rows: (string | null)[][];
  preview: string[];
  rows_accepted: number;
  rows_rejected: number;
  rejects: { line: number; column: string; reason: string }[];
  notes: string[];
  note_details: UploadNote[];
}

export interface UploadNote {
  text: string;
  is_warning: boolean;
  options: string[];
  /** The value that is advised for the only option. */
  value: string | null;
}

export interface LoadReport {
  figures: { all: LoadFigures; teams: Record<string, LoadFigures> };
  failures: { status: string; message: string; count: number }[];
}

export interface LoadFigures {
  total: number;
  ok: number;
  refused: number;
  p50_ms: number;
  p99_ms: number;
}
