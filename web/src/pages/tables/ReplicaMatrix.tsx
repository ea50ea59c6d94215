// Shows which node stores which partition of a table, and which replicas are being repaired.

import { ChevronLeft, ChevronRight } from "lucide-preact";
import { useState } from "preact/hooks";
import { snapshot } from "../../api/cluster";
import { getJson } from "../../api/http";
import type { PartitionStatus, TableSnapshot } from "../../api/types";
import { count, number } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { isReachable, nodeStatus } from "../../lib/status";
import { colorOf, Pending, Scroll, ToneIcon } from "../../ui/content";
import { Button, Checkbox } from "../../ui/controls";

const PAGE_PARTITIONS = 48;
const REPAIR_REFRESH_MS = 1000;

const STATES = {
  held: { symbol: "✓", label: "Stored" },
  copying: { symbol: "↓", label: "Being copied" },
  lost: { symbol: "×", label: "Unavailable" },
  damaged: { symbol: "!", label: "Quarantined" },
};

export function ReplicaMatrix({ table }: { table: TableSnapshot }) {
  const { nodes, time_ms } = snapshot.value!;
  const [page, setPage] = useState(0);
  const [isFiltered, setFiltered] = useState(false);
  const [isSettled, setSettled] = useState(true);

  // The status is large, so it is polled only during a repair. It is the view of the serving node, which may lag.
  const states = nodes.map((node) => [node.state, node.liveness, node.partitions]);
  const version = JSON.stringify([table, states, isSettled || Math.floor(time_ms / REPAIR_REFRESH_MS)]);
  const status = useRequest(
    table.name,
    async (signal) => {
      const { partitions } = await getJson<{ partitions: PartitionStatus[] }>("status", signal);
      const own = partitions.filter((partition) => partition.table === table.name);
      setSettled(own.length === table.partitions && !own.some(needsRepair));
      return own.sort((a, b) => a.date.localeCompare(b.date) || a.partition.localeCompare(b.partition));
    },
    version,
  );
  if (!status.data) return <Pending request={status} what="the partitions" />;

  const all = isFiltered ? status.data.filter(needsRepair) : status.data;
  const lastPage = Math.max(0, Math.ceil(all.length / PAGE_PARTITIONS) - 1);
  const current = Math.min(page, lastPage);
  const start = current * PAGE_PARTITIONS;
  const shown = all.slice(start, start + PAGE_PARTITIONS);
  return (
    <div class="section">
      <div class="row">
        <h3>
          Replicas <span class="note">by node and partition</span>
        </h3>
        <div class="actions">
          <Checkbox label="Only partitions in repair" checked={isFiltered} onChange={setFiltered} />
          {lastPage > 0 && (
            <>
              <Button
                icon={ChevronLeft}
                label="Earlier"
                disabled={current === 0}
                onClick={() => setPage(current - 1)}
              />
              <span class="note">
                {number(start + 1)}–{number(start + shown.length)} of {count(all.length, "partition")}
              </span>
              <Button
                icon={ChevronRight}
                label="Later"
                disabled={current === lastPage}
                onClick={() => setPage(current + 1)}
              />
            </>
          )}
        </div>
      </div>
      {shown.length === 0 ? (
        <p class="hint">{isFiltered ? "No partition is in repair." : "The table has no partitions."}</p>
      ) : (
        <Scroll label="Replica matrix">
          <Matrix partitions={shown} />
        </Scroll>
      )}
      <ul class="row matrix-legend note">
        {Object.entries(STATES).map(([state, { symbol, label }]) => (
          <li key={state}>
            <span class={`replica ${state}`} data-symbol={symbol} /> {label}
          </li>
        ))}
      </ul>
    </div>
  );
}

function Matrix({ partitions }: { partitions: PartitionStatus[] }) {
  const { nodes } = snapshot.value!;
  return (
    <table class="matrix">
      <thead>
        <tr>
          <td />
          {partitions.map((partition, index) => (
            <th key={partition.partition} scope="col">
              <span class={index % 6 === 0 ? "date" : "visually-hidden"}>{partition.date}</span>
            </th>
          ))}
        </tr>
      </thead>
      <tbody>
        {nodes.map((node) => {
          const { tone, label } = nodeStatus(node);
          return (
            <tr key={node.id} style={{ "--team": `var(--${colorOf(node.team)})` }}>
              <th scope="row" title={`Team ${node.team}, ${label}`}>
                <ToneIcon tone={tone} /> {node.id} <span class="note">{tone === "good" ? node.team : label}</span>
              </th>
              {partitions.map((partition) => {
                const state = replicaState(partition, node.id, !isReachable(node));
                const text = state && `${STATES[state].label}: ${partition.date}, ${count(partition.rows, "row")}`;
                return (
                  <td key={partition.partition} title={text}>
                    {state ? (
                      <span
                        class={`replica ${state}`}
                        data-symbol={STATES[state].symbol}
                        role="img"
                        aria-label={text}
                      />
                    ) : (
                      <span class="replica" />
                    )}
                  </td>
                );
              })}
            </tr>
          );
        })}
      </tbody>
    </table>
  );
}

function replicaState(partition: PartitionStatus, node: string, isDown: boolean): keyof typeof STATES | undefined {
  if (partition.quarantined.includes(node)) return "damaged";
  if (partition.replica_nodes.includes(node)) return isDown ? "lost" : "held";
  if (partition.placed.includes(node)) return isDown ? "lost" : "copying";
  return partition.last_replica_nodes.includes(node) ? "lost" : undefined;
}

function needsRepair({ replica_nodes, placed }: PartitionStatus): boolean {
  return replica_nodes.length === 0 || placed.some((node) => !replica_nodes.includes(node));
}
