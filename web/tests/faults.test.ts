// Injects faults from the Cluster page, and watches the cluster detect and repair them.

import { button, expect, node, region, test } from "./fixtures";

test("a killed node is shown as down, and its partitions are repaired", async ({
  page,
  open,
  cluster,
  allowedErrors,
}) => {
  // The log of the node may be requested just as it dies.
  allowedErrors.push(/status of 50[34]/);
  const before = (await cluster.status()).partitions;
  const lost = before.filter(({ table, replica_nodes }) => table === "observations" && replica_nodes.includes("F"));
  expect(lost.length).toBeGreaterThan(0);
  await open("cluster");
  await node(page, "F").click();
  await expect(page.getByRole("group", { name: "Log of node F" })).toContainText("INFO");
  const position = await node(page, "F").boundingBox();

  await button(page, "Kill").click();
  const liveness = async () => (await cluster.status()).members.find((member) => member.process_id === "F")?.liveness;
  await expect.poll(liveness, { intervals: [50] }).toBe("down");
  await expect(node(page, "F")).toContainText("Down", { timeout: 3000 });
  expect(await node(page, "F").boundingBox()).toEqual(position);

  // D and E are the rest of the team, so each must end up with every partition that F had.
  await page.goto(`${cluster.url}/#/tables?table=observations`);
  const stored = (id: string) =>
    page.getByRole("row", { name: new RegExp(`^${id} `) }).getByRole("img", { name: /^Stored/ });
  const teamPartitions = before.filter(
    ({ table, replica_nodes }) => table === "observations" && !replica_nodes.includes("B"),
  );
  await expect(stored("D")).toHaveCount(teamPartitions.length);
  await expect(stored("E")).toHaveCount(teamPartitions.length);
  await expect(stored("F")).toHaveCount(0);

  await page.getByRole("link", { name: "Cluster" }).click();
  await expect(region(page, "Events")).toContainText(/observations: 48 replicas of 24 partitions.*Node F is down/);
  await node(page, "F").click();
  await button(page, "Restart").click();
  await expect(node(page, "F")).toContainText("Ready");
  await cluster.settle();
});

test("cuts a link and slows a node, and heals both", async ({ page, open, cluster }) => {
  await open("cluster");
  const link = button(page, /^Link B–D:/);
  await link.press("Enter");
  await button(page, "Cut").press("Enter");
  await expect(link).toHaveText("cut");
  await node(page, "C").click();
  await button(page, "Slow by 200 ms").click();
  await expect(node(page, "C")).toHaveAccessibleDescription(/delayed by 200 ms/);

  await button(page, "Heal").click();
  await expect(link).toHaveText(/ms$/);
  await expect(node(page, "C")).not.toHaveAccessibleDescription(/delayed/);
  await cluster.settle();
});

test("offers other consoles when the serving node stops, and reconnects", async ({
  page,
  open,
  cluster,
  allowedErrors,
}) => {
  allowedErrors.push(/net::ERR_/);
  await open("cluster?select=A");
  await expect(button(page, "Kill")).toBeDisabled();
  await page.getByRole("link", { name: "the console of B" }).click();
  await expect(page.getByRole("banner")).toContainText(/Live from B.*Operator/);

  // A paused node keeps the connection open, which is the harder case.
  await cluster.overlay("pause", "B");
  try {
    await expect(page.getByRole("alert")).toContainText("Lost the connection to node B");
    const link = page.getByRole("alert").getByRole("link", { name: "node A" });
    await expect(link).toHaveAttribute("href", `${cluster.url}/#session=${cluster.token}`);
  } finally {
    await cluster.overlay("resume", "B");
  }
  await expect(page.getByRole("banner")).toContainText("Live from B");
  await cluster.settle();
});
