// Runs the browser tests, the benchmarks and the screenshot in an installed Chromium.

import { defineConfig } from "@playwright/test";
import { existsSync } from "node:fs";

const CHROMIUM = "/usr/bin/chromium";
/** The same engine without the browser's own interface, which the full program renders for every test. */
const HEADLESS_SHELL = "/usr/bin/chromium-headless-shell";

function launchOptions(program: string) {
  return {
    executablePath: process.env.OVERLAY_CHROMIUM ?? program,
    // Only the loopback address resolves, so nothing outside can be reached.
    args: ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"],
  };
}

export default defineConfig({
  testDir: "tests",
  // The tests share one cluster, and some of them break it.
  workers: 1,
  forbidOnly: true,
  // A test that fails only sometimes has found a race, which a second attempt would hide.
  retries: 0,
  reporter: "list",
  // This detects a hang. Some tests start six nodes, and CI runs other steps beside them.
  timeout: 180_000,
  expect: { timeout: 20_000 },
  use: {
    viewport: { width: 1280, height: 720 },
    actionTimeout: 20_000,
    screenshot: "only-on-failure",
    launchOptions: launchOptions(CHROMIUM),
  },
  projects: [
    {
      name: "test",
      testMatch: "*.test.ts",
      use: {
        launchOptions: launchOptions(existsSync(HEADLESS_SHELL) ? HEADLESS_SHELL : CHROMIUM),
        // Without a GPU, a spinner takes CPU time from the node for which it waits.
        contextOptions: { reducedMotion: "reduce" },
      },
    },
    { name: "bench", testMatch: "bench.ts" },
    { name: "tour", testMatch: "tour.ts" },
    { name: "screenshot", testMatch: "screenshot.ts" },
  ],
});
