// Shows when a query waited, was planned, was scanned on each node and was delivered, and which scans were retried.

import type { QueryDetail, Scan } from "../../api/types";
import { bytes, count, duration, roundStep } from "../../lib/format";
import { isActive, scanStatus } from "../../lib/status";
import { Badge, Routes, ToneIcon } from "../../ui/content";

interface Span {
  name: string;
  start_ms: number;
  end_ms: number;
  note?: string;
  scan?: Scan;
  /** The scan that this one replaces. It is in an earlier row. */
  replaces?: Scan;
}

export function Timeline({ query }: { query: QueryDetail }) {
  const spans = spansOf(query);
  const end_ms = Math.max(query.elapsed_ms, 1, ...spans.map((span) => span.end_ms));
  const step_ms = roundStep(end_ms / 5);
  const ticks = Array.from({ length: Math.ceil(end_ms / step_ms) }, (_, index) => index * step_ms);
  const share = (ms: number) => `${(100 * ms) / end_ms}%`;
  const failures = query.scans.filter((scan) => scanStatus(scan).tone === "bad");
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
        {spans.map(({ name, start_ms, end_ms, note, scan, replaces }, index) => (
          <div key={index} class="span">
            <span class="row">
              {name} {scan && <Routes routes={[scan.route]} />}
            </span>
            <span class="track" title={`From ${duration(start_ms)} to ${duration(end_ms)}`}>
              <span
                class={scan ? `scan ${scan.outcome}` : ""}
                style={{ left: share(start_ms), width: share(end_ms - start_ms) }}
              />
              {replaces && (
                <i
                  class="retry"
                  role="img"
                  aria-label={`Replaces the scan on ${replaces.node}`}
                  style={{
                    left: share(replaces.end_ms),
                    width: share(start_ms - replaces.end_ms),
                    "--rows": index - spans.findIndex((span) => span.scan === replaces),
                  }}
                />
              )}
            </span>
            <span class="numeric">{duration(end_ms - start_ms)}</span>
            <span class="note">
              {scan && scan.outcome !== "answered" && <Badge {...scanStatus(scan)} />} {note}
            </span>
          </div>
        ))}
      </div>
      {failures.map((scan, index) => (
        <p key={index} class="hint scan-failure">
          <ToneIcon tone="bad" /> {describeFailure(scan, query)}
        </p>
      ))}
      {query.scans.length === 0 && !isActive(query) && (
        <p class="hint">{query.cached ? "The result came from a cache." : "No node reported a scan."}</p>
      )}
    </div>
  );
}

function describeFailure(scan: Scan, query: QueryDetail): string {
  const outcome = `${scanStatus(scan).label.toLowerCase()} after ${duration(scan.end_ms - scan.start_ms)}`;
  const retries = scan.replaced_by.map((index) => query.scans[index]!);
  const targets = retries.map(({ node, route }) => `${node} (${route.join(" → ")})`);
  const retry = targets.length > 0 ? ` The Leader retried on ${targets.join(" and ")}.` : "";
  return `The scan on ${scan.node} ${outcome}${scan.error ? ` (${scan.error})` : ""}.${retry}`;
}

function spansOf({ queued_ms, planning_ms, elapsed_ms, scans, chunks }: QueryDetail): Span[] {
  const spans: Span[] = [{ name: "Queue", start_ms: 0, end_ms: queued_ms }];
  if (planning_ms !== null) spans.push({ name: "Planning", start_ms: queued_ms, end_ms: queued_ms + planning_ms });

  // Each scan is followed by its retries.
  function add(scan: Scan, replaces?: Scan) {
    if (spans.some((span) => span.scan === scan)) return;
    const work = `${count(scan.rows_scanned, "row")} · ${duration(scan.cpu_ms)} CPU · ${bytes(scan.bytes_sent)} sent`;
    const note = scan.outcome === "answered" || scan.rows_scanned > 0 ? work : undefined;
    const end_ms = scan.outcome === "running" ? elapsed_ms : scan.end_ms;
    spans.push({ name: `Node ${scan.node}`, start_ms: scan.start_ms, end_ms, note, scan, replaces });
    for (const index of scan.replaced_by) add(scans[index]!, scan);
  }
  const retries = new Set(scans.flatMap((scan) => scan.replaced_by));
  const first = scans.filter((_, index) => !retries.has(index));
  for (const scan of first.sort((a, b) => a.node.localeCompare(b.node) || a.start_ms - b.start_ms)) add(scan);

  if (chunks.length > 0) {
    const note = count(chunks.length, "chunk");
    spans.push({ name: "Delivery", start_ms: chunks[0]!.sent_ms, end_ms: chunks.at(-1)!.sent_ms, note });
  }
  return spans;
}
