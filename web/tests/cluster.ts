// Runs six nodes with generated data, or one without data, on free ports and in a temporary directory.

import { expect, type Browser } from "@playwright/test";
import { execFile } from "node:child_process";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { promisify } from "node:util";
import type { ClusterSnapshot, PartitionStatus } from "../src/api/types";

export const REPOSITORY = resolve(import.meta.dirname, "../..");
const BIN_DIR = resolve(process.env.OVERLAY_BIN_DIR ?? join(REPOSITORY, "target/debug"));

export interface Status {
  members: { process_id: string; liveness: string }[];
  partitions: PartitionStatus[];
}

export class Cluster {
  /** The browser of the current test. */
  static browser: Browser | null = null;
  /** The origin of the Leader's console. */
  url = "";
  /** The token of an operator session. */
  token = "";
  /** The owner's link, if `overlay init` has started the node. */
  invitation = "";

  private constructor(readonly directory: string) {}

  /** Starts a cluster, passes it to `use`, and stops it. */
  static run(use: (cluster: Cluster) => Promise<void>, exchange = "auto", settings = {}) {
    return Cluster.runWith((cluster) => cluster.start(exchange, settings), use);
  }

  /** Like `run`, with one node and no tables. */
  static runSingleNode(use: (cluster: Cluster) => Promise<void>, settings = {}) {
    return Cluster.runWith((cluster) => cluster.startSingleNode(settings), use);
  }

  /** Like `run`, with the node of `overlay init`. */
  static runInitialized(use: (cluster: Cluster) => Promise<void>) {
    return Cluster.runWith((cluster) => cluster.init(), use);
  }

  private static async runWith(start: (cluster: Cluster) => Promise<void>, use: (cluster: Cluster) => Promise<void>) {
    const cluster = new Cluster(await mkdtemp(join(tmpdir(), "overlay-console-")));
    try {
      await start(cluster);
      await use(cluster);
      await cluster.closePages();
    } finally {
      await cluster.overlay("down").catch((error) => console.error(error));
      await rm(cluster.directory, { recursive: true });
    }
  }

  /** Closes the pages of this cluster, whose periodic requests would fail once it stops. */
  private async closePages() {
    for (const context of Cluster.browser?.contexts() ?? []) {
      for (const page of context.pages()) {
        if (page.url().startsWith(`${this.url}/`)) await page.close();
      }
    }
  }

  private async start(exchange: string, settings: object) {
    const config = JSON.parse(await readFile(join(REPOSITORY, "configs/one_host.json"), "utf8"));
    Object.assign(config, { state_dir: "state", faults: true, repair_after_s: 2 }, settings);
    Object.assign(config.strategies, { exchange });
    Object.assign(config.dataset, { name: "generated", root: "generated", cache: "cache" });
    for (const node of Object.values<{ port: number }>(config.processes)) node.port = 0;
    await this.write("overlay.json", JSON.stringify(config));
    await this.execute("overlay-ingest", ["generate", "generated", "--days", "24", "--sites", "60"]);
    await this.execute("overlay-ingest", ["generated"]);
    await this.up();
    // `settle` uses HTTP requests, which would need the cluster's certificate authority.
    await (config.tls ? this.overlay("status", "--wait", "60") : this.settle());
  }

  private async startSingleNode(settings: object) {
    const node = { id: "A", role: "leader", team: "all", host: "127.0.0.1", port: 0, neighbors: [], holds_data: true };
    const teams = { all: { from: "19700101", to: "20991231" } };
    await this.write(
      "overlay.json",
      JSON.stringify({ state_dir: "state", teams, processes: { A: node }, ...settings }),
    );
    await this.up();
  }

  private async init() {
    const args = "init --host 127.0.0.1 --port 0 --device-port 0".split(" ");
    const output = await this.execute("overlay", args, { OVERLAY_CONFIG: undefined });
    this.invitation = /https:\S+#invitation=\w+/.exec(output)![0];
    this.url = new URL(this.invitation).origin;
  }

  async up() {
    await this.overlay("up", "--detach");
    const link = /(https?:\S+)\/#session=(\S+)/.exec(await this.overlay("console"))!;
    [this.url, this.token] = [link[1]!, link[2]!];
  }

  /** Runs the command line, and returns its standard output followed by its standard error. */
  overlay(...args: string[]): Promise<string> {
    return this.execute("overlay", args);
  }

  private async execute(program: string, args: string[], variables = {}): Promise<string> {
    const env = {
      ...process.env,
      OVERLAY_MEMORY: "1TiB",
      OVERLAY_CONFIG: join(this.directory, "overlay.json"),
      ...variables,
    };
    const { stdout, stderr } = await promisify(execFile)(join(BIN_DIR, program), args, { cwd: this.directory, env });
    return stdout + stderr;
  }

  write(name: string, content: string): Promise<void> {
    return writeFile(join(this.directory, name), content);
  }

  async importCsv(table: string, lines: string[]) {
    await this.write(`${table}.csv`, `${lines.join("\n")}\n`);
    await this.overlay("import", `${table}.csv`, "--replace");
  }

  /** Writes line protocol whose times are in milliseconds. */
  async writeLines(lines: string[]) {
    const request = { method: "POST", headers: { authorization: `Token ${await this.key()}` }, body: lines.join("\n") };
    const response = await fetch(`${this.url}/write?precision=ms`, request);
    expect(response.status, await response.text()).toBe(204);
  }

  /** Writes the readings of simulated sensors to the table `air`. */
  async simulate(...args: string[]) {
    await this.execute("overlay-ingest", ["generate", "--live", this.url, ...args], { OVERLAY_KEY: await this.key() });
  }

  /** Adds PurpleAir sensors as the network guide does, and simulates them. The node needs a listener for devices. */
  async simulatePurpleAir(...names: string[]) {
    await this.simulateDevices(await this.overlay("device", "add", "purpleair", ...names));
  }

  /** Simulates the PurpleAir sensors whose URLs are in `settings`. */
  async simulateDevices(settings: string) {
    await this.write("devices.txt", settings);
    await this.execute("overlay-ingest", ["simulate", "devices.txt"]);
  }

  private async key(): Promise<string> {
    return (await readFile(join(this.directory, "state/cluster.key"), "utf8")).trim();
  }

  snapshot(): Promise<ClusterSnapshot> {
    return this.get("snapshot");
  }

  status(): Promise<Status> {
    return this.get("status");
  }

  async get<T>(path: string): Promise<T> {
    const response = await fetch(`${this.url}/api/v1/${path}`, { headers: { "x-requested-with": "overlay" } });
    return response.json();
  }

  /** Waits until every node is ready, every link is up, and every replica is in place. */
  async settle() {
    await expect(async () => {
      const [{ nodes, links }, { partitions }] = await Promise.all([this.snapshot(), this.status()]);
      expect(nodes.filter((node) => node.state === "ready" && node.liveness === "alive")).toHaveLength(6);
      expect(links.filter((link) => link.state !== "up")).toEqual([]);
      expect(
        partitions.filter(({ placed, replica_nodes }) => `${placed.toSorted()}` !== `${replica_nodes.toSorted()}`),
      ).toEqual([]);
    }).toPass({ intervals: [200], timeout: 60_000 });
  }
}
