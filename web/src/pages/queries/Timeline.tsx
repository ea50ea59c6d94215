// Shows when a query waited, was planned, was scanned on each node and was delivered.

import type { QueryDetail } from "../../api/types";
import { bytes, count, duration, roundStep } from "../../lib/format";
import { isActive } from "../../lib/status";
import { Routes } from "../../ui/content";

interface Span {
  name: string;
  route?: string[];
  start_ms: number;
  end_ms: number;
  note?: string;
}

export function Timeline({ query }: { query: QueryDetail }) {
  const spans = spansOf(query);
  const end_ms = Math.max(query.elapsed_ms, 1, ...spans.map((span) => span.end_ms));
  const step_ms = roundStep(end_ms / 5);
  const ticks = Array.from({ length: Math.ceil(end_ms / step_ms) }, (_, index) => index * step_ms);
  const share = (ms: number) => `${(100 * ms) / end_ms}%`;
  return (
    <div class="section">
      <h3>
        Timeline <span class="note">measured on the Leader</span>
      </h3>
      <div class="timeline" style={{ "--step": share(step_ms) }}>
        <div class="ticks" aria-hidden="true">
          {ticks.map((ms) => (
            <span key={ms} style={{ left: share(ms) }}>
              {duration(ms)}
            </span>
          ))}
        </div>
        {spans.map(({ name, route, start_ms, end_ms, note }, index) => (
          <div key={index} class="span">
            <span class="row">
              {name} {route && <Routes routes={[route]} />}
            </span>
            <span class="track" title={`From ${duration(start_ms)} to ${duration(end_ms)}`}>
              <span class={route ? "scan" : ""} style={{ left: share(start_ms), width: share(end_ms - start_ms) }} />
            </span>
            <span class="numeric">{duration(end_ms - start_ms)}</span>
            <span class="note">{note}</span>
          </div>
        ))}
      </div>
      {query.scans.length === 0 && !isActive(query) && (
        <p class="hint">{query.cached ? "The result came from a cache." : "No node reported a scan."}</p>
      )}
    </div>
  );
}

function spansOf({ queued_ms, planning_ms, scans, chunks }: QueryDetail): Span[] {
  const spans: Span[] = [{ name: "Queue", start_ms: 0, end_ms: queued_ms }];
  if (planning_ms !== null) spans.push({ name: "Planning", start_ms: queued_ms, end_ms: queued_ms + planning_ms });
  for (const scan of scans.toSorted((a, b) => a.node.localeCompare(b.node) || a.start_ms - b.start_ms)) {
    const note = `${count(scan.rows_scanned, "row")} · ${duration(scan.cpu_ms)} CPU · ${bytes(scan.bytes_sent)} sent`;
    spans.push({ ...scan, name: `Node ${scan.node}`, note });
  }
  if (chunks.length > 0) {
    const note = count(chunks.length, "chunk");
    spans.push({ name: "Delivery", start_ms: chunks[0]!.sent_ms, end_ms: chunks.at(-1)!.sent_ms, note });
  }
  return spans;
}
