// The details of the selected node or link.

import { X } from "lucide-preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import { getJson, isOperator } from "../../api/http";
import type { ClusterSnapshot, LinkSnapshot, NodeSnapshot } from "../../api/types";
import { bytes, capitalize, compact, count, duration } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { href, setParams } from "../../lib/router";
import { linkName, linkStatus, nodeRole, nodeStatus } from "../../lib/status";
import { Badge, Card, Failure, Figures, Loading, Scroll, Team } from "../../ui/content";
import { Button, OperatorHint } from "../../ui/controls";
import { CutButton, FaultHint, NodeFaults } from "./faults";

const LOG_REFRESH_MS = 2000;

export function NodePanel({ node, cluster }: { node: NodeSnapshot; cluster: ClusterSnapshot }) {
  const { metrics } = node;
  const links = cluster.links.filter((link) => link.a === node.id || link.b === node.id);
  return (
    <Card title={`Node ${node.id}`} note={<Badge {...nodeStatus(node)} />} actions={<CloseButton />} class="grow">
      <Scroll label="Details of the node" class="body grow">
        <div class="hint">
          {nodeRole(node, cluster)} · <Team name={node.team} /> · {node.address}
          {node.cores > 0 && ` · ${count(node.cores, "core")}`}
          {node.liveness !== "alive" && <p>{capitalize(node.liveness_reason)}</p>}
        </div>
        <NodeFaults node={node} cluster={cluster} />
        <div class="section">
          <Figures
            items={{
              Stores: count(node.partitions, "partition"),
              Size: `${compact(node.rows)} rows`,
              ...(metrics && {
                Data: bytes(metrics.data_bytes),
                Running: count(metrics.active, "query", "queries"),
                Queued: count(metrics.queued, "query", "queries"),
                "Mean time": duration(metrics.average_ms),
                Throughput: `${compact(metrics.rows_per_s)} rows/s`,
                Memory: bytes(metrics.memory_bytes),
                "CPU time": duration(metrics.cpu_ms),
              }),
            }}
          />
          <p class="hint row">
            Links:
            {links.map((link) => (
              <a key={linkName(link)} href={href("cluster", { select: linkName(link) })}>
                {linkName(link)}
              </a>
            ))}
            {links.length === 0 && " none"}
            <span class="actions">{metrics ? `Up for ${duration(metrics.uptime_ms)}` : "No metrics"}</span>
          </p>
        </div>
        <div class="section log-section">
          <h3>Log</h3>
          {!isOperator.value ? (
            <OperatorHint action="read the log" />
          ) : metrics && !node.paused ? (
            <Log node={node.id} time_ms={cluster.time_ms} />
          ) : (
            <p class="hint">The log is available while the node responds.</p>
          )}
        </div>
      </Scroll>
    </Card>
  );
}

function Log({ node, time_ms }: { node: string; time_ms: number }) {
  const { data, error } = useRequest(
    node,
    (signal) => getJson<{ lines: string[] }>(`logs/${encodeURIComponent(node)}`, signal),
    Math.floor(time_ms / LOG_REFRESH_MS),
  );
  const view = useRef<HTMLPreElement>(null);
  const isFollowing = useRef(true);
  useLayoutEffect(() => {
    if (isFollowing.current) view.current?.scrollTo({ top: view.current.scrollHeight });
  }, [data]);
  if (error) return <Failure title="Cannot read the log" error={error} />;
  if (!data) return <Loading />;
  return (
    <pre
      ref={view}
      class="log scroll"
      tabIndex={0}
      role="group"
      aria-label={`Log of node ${node}`}
      onScroll={({ currentTarget: log }) =>
        (isFollowing.current = log.scrollHeight - log.scrollTop - log.clientHeight < 8)
      }
    >
      {data.lines.map((line, index) => (
        <span key={index} title={line}>
          {line.replace(/^[\d-]+T([\d:]+)\.\d+Z +/, "$1Z ")}
        </span>
      ))}
      {data.lines.length === 0 && "The log is empty."}
    </pre>
  );
}

export function LinkPanel({ link }: { link: LinkSnapshot }) {
  return (
    <Card title={`Link ${linkName(link)}`} note={<Badge {...linkStatus(link)} />} actions={<CloseButton />}>
      <div class="body">
        <Figures
          items={{ "Round trip": duration(link.round_trip_ms), Kind: link.adopted ? "Adopted" : "Configured" }}
        />
        {link.state === "unknown" && <p class="hint">Neither end is reachable, so the link cannot be observed.</p>}
        <CutButton link={link} />
        <p class="hint">A cut drops all traffic between the two nodes without notifying them. Heal restores it.</p>
        <FaultHint />
      </div>
    </Card>
  );
}

function CloseButton() {
  return <Button icon={X} label="Close" kind="quiet" onClick={() => setParams({ select: undefined })} />;
}
