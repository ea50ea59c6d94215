// Gives every test the cluster and a page, and fails it on a console error or a request to another host.

import { test as base, expect, type BrowserContext, type Locator, type Page } from "@playwright/test";
import axe from "axe-core";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { Cluster } from "./cluster";

export { expect };

/** Opens a route such as `sql?q=…`, as an operator unless `session` is false. */
type Open = (route: string, options?: { session?: boolean }) => Promise<void>;

export const test = base.extend<{ open: Open; allowedErrors: RegExp[] }, { cluster: Cluster }>({
  cluster: [({}, use) => Cluster.run(use), { scope: "worker", timeout: 120_000 }],

  /** A test that provokes a failed request adds the browser's message about it to this list. */
  allowedErrors: ({}, use) => use([]),

  context: async ({ context, allowedErrors }, use) => {
    Cluster.browser = context.browser();
    const errors = await watchForErrors(context);
    await use(context);
    expect(errors.filter((error) => !allowedErrors.some((allowed) => allowed.test(error)))).toEqual([]);
  },

  open: ({ page, cluster }, use) =>
    use(async (route, { session = true } = {}) => {
      await page.goto(`${cluster.url}/${session ? `#session=${cluster.token}` : ""}`);
      await expect(page.getByRole("banner")).toContainText(
        session ? /Live from A.*Operator/ : /Live from A.*Read-only/,
      );
      await page.goto(`${cluster.url}/#/${route}`);
    }),
});

/** Returns a list that collects console errors and requests to other hosts. */
export async function watchForErrors(context: BrowserContext): Promise<string[]> {
  const errors: string[] = [];
  // Violations of the content security policy are console errors too.
  context.on("console", (message) => message.type() === "error" && errors.push(message.text()));
  context.on("weberror", (error) => errors.push(String(error.error().stack)));
  context.on("request", (request) => {
    if (!/^(blob:)?https?:\/\/127\.0\.0\.1:/.test(request.url())) errors.push(`request to ${request.url()}`);
  });
  if (process.env.OVERLAY_WEB_DIST) await serveFromDisk(context, process.env.OVERLAY_WEB_DIST);
  return errors;
}

/** Replaces the console that is embedded in the program, so that a change can be tested without compiling Rust. */
async function serveFromDisk(context: BrowserContext, directory: string) {
  // The browser does not know that a page from disk is on the loopback address, like the tile server of a test.
  await context.grantPermissions(["local-network-access"]);
  await context.route(/:\d+\/(assets\/.*|preview|public\/\w+(\?.*)?)?$/, async (route) => {
    const { pathname } = new URL(route.request().url());
    if (pathname.startsWith("/assets/")) return route.fulfill({ path: join(directory, pathname) });
    // The policy depends on the node's settings and on the page.
    const policy = (await route.fetch()).headers()["content-security-policy"]!;
    const path = join(directory, pathname === "/" ? "index.html" : "public.html");
    return route.fulfill({ path, headers: { "content-security-policy": policy } });
  });
}

export function button(scope: Page | Locator, name: string | RegExp): Locator {
  return scope.getByRole("button", { name, exact: true });
}

export function region(page: Page, name: string | RegExp): Locator {
  return page.getByRole("region", { name, exact: true });
}

export function select(page: Page, name: string): Locator {
  return page.getByRole("combobox", { name, exact: true });
}

export function node(page: Page, id: string): Locator {
  return button(page, new RegExp(`^Node ${id} `));
}

export async function runSql(page: Page, statement: string) {
  await page.getByRole("textbox", { name: "SQL statement" }).fill(statement);
  await button(page, "Run").click();
}

/** Returns the page coordinates of the pixels of a canvas that have exactly the given `#rrggbb` colour. */
export async function pixels(canvas: Locator, color: string): Promise<{ x: number; y: number }[]> {
  const json = await canvas.evaluate((canvas: HTMLCanvasElement, color) => {
    const { left, top } = canvas.getBoundingClientRect();
    const view = new DataView(canvas.getContext("2d")!.getImageData(0, 0, canvas.width, canvas.height).data.buffer);
    const wanted = parseInt(`${color.slice(1)}ff`, 16);
    const found = [];
    for (let index = 0; index < view.byteLength / 4; index++) {
      if (view.getUint32(4 * index) !== wanted) continue;
      found.push({ x: left + (index % canvas.width), y: top + Math.floor(index / canvas.width) });
    }
    // Playwright takes seconds to transfer this many objects.
    return JSON.stringify(found);
  }, color);
  return JSON.parse(json);
}

/** Returns the number of marks that are side by side, without touching. */
export function columnsOf(pixels: { x: number }[]): number {
  const xs = new Set(pixels.map(({ x }) => Math.floor(x)));
  return [...xs].filter((x) => !xs.has(x - 1)).length;
}

export async function download(page: Page, name: string): Promise<Buffer> {
  const event = page.waitForEvent("download");
  await button(page, name).click();
  return readFile(await (await event).path());
}

/** Saves the chart as SVG, and returns the lines of text in the file. */
export async function svgTexts(page: Page): Promise<string[]> {
  const svg = (await download(page, "SVG")).toString();
  return page.evaluate((svg) => {
    const image = new DOMParser().parseFromString(svg.replace(/<style.*<\/style>/s, ""), "image/svg+xml");
    return [...image.querySelectorAll("text, parsererror")].map((text) => text.textContent);
  }, svg);
}

/** Returns what axe-core finds serious or critical in the page's current state. */
export function seriousViolations(page: Page): Promise<string[]> {
  return violations(page, ["serious", "critical"]);
}

/** Returns what axe-core finds in the page's current state, by default of any impact. */
export async function violations(page: Page, impacts?: string[]): Promise<string[]> {
  await page.evaluate(axe.source);
  const violations = await page.evaluate(async () => {
    const results = await (window as unknown as { axe: typeof axe }).axe.run({ resultTypes: ["violations"] });
    return results.violations;
  });
  return violations
    .filter(({ impact }) => impacts?.includes(impact!) ?? true)
    .flatMap(({ id, nodes }) => nodes.map(({ html, failureSummary }) => `${id}: ${html}: ${failureSummary}`));
}
