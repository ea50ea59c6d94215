// Follows the node's event stream and publishes the latest snapshot of the cluster.

import { batch, computed, signal } from "@preact/signals";
import { createParser } from "eventsource-parser";
import { record } from "./history";
import { hasAccessToken, isRestricted, request, role } from "./http";
import { verifySession } from "./session";
import type { ClusterSnapshot } from "./types";

/** Events arrive twice a second. A paused node keeps its connections open, so only silence reveals it. */
const SILENCE_MAX_MS = 6000;
const RETRY_MS = 1000;

/** The latest snapshot. It is kept while the stream is lost. */
export const snapshot = signal<ClusterSnapshot | null>(null);
export const hasSnapshot = computed(() => snapshot.value !== null);
export const isSingleNode = computed(
  () => snapshot.value?.nodes.filter((node) => node.liveness !== "left").length === 1,
);
/** Why the stream is lost, or null. */
export const streamError = signal<Error | null>(null);
/** Changes when a table is created, written or removed. */
export const tablesVersion = computed(() => snapshot.value?.tables.map((table) => [table.name, table.rows]).join());

/** Keeps the stream open while the page is visible. Browsers allow only six connections per node, over all tabs. */
export async function followCluster() {
  for (;;) {
    if (document.hidden) await new Promise((resolve) => addEventListener("visibilitychange", resolve, { once: true }));
    try {
      await readStream();
    } catch (error) {
      streamError.value = error as Error;
      await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
    }
  }
}

/** Reads events until the page is hidden. Throws if the stream fails or ends. */
async function readStream() {
  const controller = new AbortController();
  const startWatchdog = () => setTimeout(() => controller.abort(new Error("The node is silent.")), SILENCE_MAX_MS);
  let watchdog = startWatchdog();
  const parser = createParser({ onEvent: (event) => publish(JSON.parse(event.data)) });
  try {
    const response = await request("GET", "events", { signal: controller.signal });
    isRestricted.value = response.headers.get("overlay-restricted") === "true";
    // A node without TLS serves the stream whatever the credentials are, so it does not confirm an operator session.
    if (hasAccessToken.value) role.value = response.headers.get("overlay-role") ?? "read";
    else void verifySession();
    const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
    while (!document.hidden) {
      const { done, value } = await reader.read();
      if (done) throw new Error("The node closed the connection.");
      clearTimeout(watchdog);
      watchdog = startWatchdog();
      parser.feed(value);
    }
  } finally {
    clearTimeout(watchdog);
    controller.abort();
  }
}

function publish(next: ClusterSnapshot) {
  batch(() => {
    record(snapshot.value, next);
    snapshot.value = next;
    streamError.value = null;
  });
}
