// Offers the owner the remedies for rows that a damaged file has lost. See docs/operate/backup.md#repair.

import { loadBackupJob } from "../api/backups";
import { getJson, request } from "../api/http";
import { networksOf } from "../api/networks";
import type { Problem } from "../api/notifications";
import { useRefreshed } from "../lib/refresh";
import { identifier, literal } from "../lib/sql";
import { ActionDialog } from "../ui/ActionDialog";
import { Button } from "../ui/controls";
import { report } from "../ui/toast";

const EDITS_SUFFIX = "_site_edits";
const EDIT_COLUMNS = {
  site_id: "VARCHAR",
  from_utc: "TIMESTAMP",
  site_name: "VARCHAR",
  latitude: "DOUBLE",
  longitude: "DOUBLE",
  site_status: "VARCHAR",
  edited_utc: "TIMESTAMP",
};

/** `subject` is that of the problem. For site edits, which have no times, it is the name of their table. */
export function Repair({ subject, version, onReset }: { subject: string; version: number; onReset: () => void }) {
  const job = useRefreshed("backups", loadBackupJob, version);
  return (
    <>
      {job.data === null && "No backup is scheduled. "}
      {job.data && <Button onClick={() => report(startRepair)}>Repair</Button>}{" "}
      {subject.endsWith(EDITS_SUFFIX) && <Button onClick={onReset}>Set up the sites again</Button>}{" "}
    </>
  );
}

async function startRepair() {
  await request("POST", "back-up");
  return "The repair has started, and may take some minutes. If the problem remains, the backup lacks these rows.";
}

/** Replaces the table `edits`. */
export function ResetDialog({ edits, onClose }: { edits: string; onClose: () => void }) {
  const network = edits.slice(0, -EDITS_SUFFIX.length);
  async function reset() {
    const body = await privateEdits(network);
    const problems = await getJson<Problem[]>("problems");
    if (!problems.some(({ subject }) => subject === edits)) return "The sites have been repaired meanwhile.";
    const page = `publish/${encodeURIComponent(network)}`;
    if ((await getJson<{ is_published: boolean }>(page)).is_published) await request("DELETE", page);
    // One change replaces the edits, so that an interruption leaves no site without its status.
    const type = Object.entries(EDIT_COLUMNS).map((column) => column.join("="));
    const params = { replace: true, preset: "none", time: "none", type };
    await request("POST", `tables/${encodeURIComponent(edits)}`, { params, body });
    return "Every site is private now. Describe each under Sensors, and then publish the page again.";
  }
  return (
    <ActionDialog
      title="Set up the sites again"
      action="Make all private"
      kind="danger"
      onSubmit={reset}
      onClose={onClose}
    >
      <p>Do this only if no backup repairs the damage. The node no longer knows which sites are private.</p>
      <p>
        This removes the public page with its settings, discards the names, positions and statuses that were entered,
        and makes every site private. All readings are kept.
      </p>
    </ActionDialog>
  );
}

/** Returns CSV with an edit for each known site of a network. */
async function privateEdits(network: string): Promise<string> {
  const { added = [] } = networksOf(await getJson("tables")).find(({ name }) => name === network) ?? {};
  const sites = [`SELECT site_id::text AS id FROM ${identifier(`${network}_site_states`)}`];
  // A device may have a private site that has no readings yet, and a table that has not joined the network yet.
  const { devices } = await getJson<{ devices: { table: string; site: string | null }[] }>("devices");
  const tables = [network, `${network}_devices`, ...added];
  const ids = devices.flatMap(({ table, site }) => (site && tables.includes(table) ? [site] : []));
  if (ids.length > 0) sites.push(`SELECT id FROM (VALUES (${ids.map(literal).join("), (")})) AS devices (id)`);
  const body = `SELECT id, date_trunc('second', now()) AS edited FROM (${sites.join(" UNION ")}) AS sites`;
  const response = await request("POST", "query", { params: { format: "jsonl", allow_partial: true }, body });
  const lines = (await response.text()).trim().split("\n");
  const rows = lines.map((line) => JSON.parse(line));
  if (!["ready", "partial"].includes(rows.pop().status)) throw new Error("The sites could not be listed. Try again.");
  const edits = rows.map(({ id, edited }) => `"${id.replaceAll('"', '""')}",,,,,private,${edited}\n`);
  return `${Object.keys(EDIT_COLUMNS).join()}\n${edits.join("")}`;
}
