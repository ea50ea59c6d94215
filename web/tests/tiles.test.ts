// Tests the three backgrounds of the map: outlines with place names, a tile server, and a PMTiles file.

import type { Page } from "@playwright/test";
import { writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { Cluster } from "./cluster";
import { button, expect, pixels, region, test } from "./fixtures";

const TILE_COLOR = "#123456";
/** The colour of water in the light flavour of the Protomaps basemap. */
const WATER_COLOR = "#80deea";

async function openMap(page: Page, cluster: Cluster) {
  const rows = ["2024-01-01T00:00:00Z,West,38.53,-121.78,5", "2024-01-01T00:00:00Z,East,38.56,-121.70,5"];
  rows.push("2024-01-01T00:00:00Z,Twin,38.5601,-121.70,100");
  await cluster.importCsv("pair", ["time,name,lat,lon,pm25", ...rows]);
  await page.goto(`${cluster.url}/#/air?table=pair`);
}

async function expectTiles(page: Page, color: string) {
  const tile = page.locator("canvas.leaflet-tile-loaded").first();
  await expect.poll(async () => (await pixels(tile, color)).length).toBeGreaterThan(0);
}

async function tileImage(page: Page): Promise<Buffer> {
  await page.setContent(`<body style="background: ${TILE_COLOR}">`);
  return page.screenshot({ clip: { x: 0, y: 0, width: 8, height: 8 } });
}

test("without tiles, the map names places and sites, also close ones, and has a scale", async ({ page }) => {
  await page.addInitScript(() => {
    const { fillText } = CanvasRenderingContext2D.prototype;
    CanvasRenderingContext2D.prototype.fillText = function (text, ...position) {
      performance.mark(text);
      fillText.call(this, text, ...position);
    };
  });
  await Cluster.runSingleNode(async (cluster) => {
    await openMap(page, cluster);
    await expect
      .poll(() => page.evaluate(() => performance.getEntriesByType("mark").map(({ name }) => name)))
      .toEqual(expect.arrayContaining(["Davis", "West", "East", "Twin", "28", "182"]));
    await expect(region(page, "Map").getByText(/^\d+ k?m$/)).toBeVisible();
    await page.goto("about:blank");
  });
});

test("shows the tiles of a server, which is the only other host that the policy admits", async ({
  page,
  allowedErrors,
}) => {
  const image = await tileImage(page);
  const server = createServer((_, response) => response.end(image)).listen(0, "127.0.0.1");
  await new Promise((resolve) => server.once("listening", resolve));
  const origin = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
  const map = { tile_url: `${origin}/{z}/{x}/{y}.png`, attribution: "© <b>Tiles</b>" };
  await Cluster.runSingleNode(
    async (cluster) => {
      await openMap(page, cluster);
      await expect(region(page, "Map")).toContainText("© <b>Tiles</b>");
      await expect(page.locator("canvas.leaflet-tile-loaded").first()).toHaveAttribute("width", "8");
      const policy = (await fetch(cluster.url)).headers.get("content-security-policy")!;
      expect(policy.split("; ").filter((directive) => /[:*]/.test(directive))).toEqual([`img-src 'self' ${origin}`]);

      allowedErrors.push(/Failed to load resource/);
      server.close().closeAllConnections();
      await button(page, "Zoom in").click();
      await expect(region(page, "Map")).toContainText("Cannot load the tiles. Places: GeoNames");
      await page.goto("about:blank");
    },
    { map },
  ).finally(() => server.close());
});

test("shows the images or vectors of a PMTiles file, which is served in bounded ranges", async ({ page }, info) => {
  const path = info.outputPath("town.pmtiles");
  const image = await tileImage(page);
  await Cluster.runSingleNode(
    async (cluster) => {
      const get = (range = "") => fetch(`${cluster.url}/api/v1/map.pmtiles`, { headers: range ? { range } : {} });
      expect(await (await get("bytes=0-9")).text()).toContain("cannot read the file that map.pmtiles names");

      const bytes = Buffer.alloc(9 << 20, "0123456");
      await writeFile(path, bytes);
      const part = await get("bytes=5-200004");
      expect([part.status, part.headers.get("content-range")]).toEqual([206, `bytes 5-200004/${bytes.length}`]);
      expect(Buffer.from(await part.arrayBuffer()).equals(bytes.subarray(5, 200_005))).toBe(true);
      const rejected = await Promise.all(["", "bytes=0-9000000", "bytes=99000000-99000001"].map(get));
      expect(rejected.map(({ status }) => status)).toEqual([412, 412, 416]);

      const session = await page.context().newCDPSession(page);
      for (const [file, color] of [
        [pmtiles("png", image), TILE_COLOR],
        [pmtiles("mvt", waterTile()), WATER_COLOR],
      ] as const) {
        await writeFile(path, file);
        await session.send("Network.clearBrowserCache");
        await openMap(page, cluster);
        await expectTiles(page, color);
        await page.goto("about:blank");
      }
    },
    { map: { pmtiles: path, attribution: "© Tiles" } },
  );
});

function varints(...numbers: number[]): Buffer {
  const encode = (n: number): number[] => (n < 128 ? [n] : [128 + (n % 128), ...encode(Math.floor(n / 128))]);
  return Buffer.from(numbers.flatMap(encode));
}

/** Returns an uncompressed file of version 3 in which all tiles up to zoom level 10 are the same. */
function pmtiles(type: "mvt" | "png", tile: Buffer): Buffer {
  const directory = varints(1, 0, (4 ** 11 - 1) / 3, tile.length, 1);
  const header = Buffer.alloc(127);
  header.write("PMTiles\x03");
  const sections = [127, directory.length, 0, 0, 0, 0, 127 + directory.length, tile.length];
  sections.forEach((number, index) => header.writeBigUInt64LE(BigInt(number), 8 + 8 * index));
  header.set([1, 1, 1, type === "mvt" ? 1 : 2, 0, 10], 96);
  return Buffer.concat([header, directory, tile]);
}

/** Returns a vector tile whose layer `water` has one square that covers it. */
function waterTile(): Buffer {
  const field = (number: number, ...parts: Buffer[]) =>
    Buffer.concat([varints(8 * number + 2, Buffer.concat(parts).length), ...parts]);
  const square = varints(9, 0, 0, 26, 8192, 0, 0, 8192, 8191, 0, 15);
  return field(
    3,
    field(1, Buffer.from("water")),
    field(2, varints(24, 3), field(4, square)),
    varints(40, 4096, 120, 2),
  );
}
