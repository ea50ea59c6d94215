// Offers the owner the remedies for rows that a damaged file has lost. See docs/operate/backup.md#repair.

import { loadBackupJob } from "../api/backups";
import { getJson, request } from "../api/http";
import type { Problem } from "../api/notifications";
import { useRefreshed } from "../lib/refresh";
import { identifier } from "../lib/sql";
import { ActionDialog } from "../ui/ActionDialog";
import { Button } from "../ui/controls";
import { report } from "../ui/toast";

const EDITS_SUFFIX = "_site_edits";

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

/** Empties the table `edits`. */
export function ResetDialog({ edits, onClose }: { edits: string; onClose: () => void }) {
  const network = edits.slice(0, -EDITS_SUFFIX.length);
  async function reset() {
    const problems = await getJson<Problem[]>("problems");
    if (!problems.some(({ subject }) => subject === edits)) return "The sites have been repaired meanwhile.";
    const page = `publish/${encodeURIComponent(network)}`;
    if ((await getJson<{ is_published: boolean }>(page)).is_published) await request("DELETE", page);
    await request("POST", "query", { body: `TRUNCATE ${identifier(edits)}` });
    return "The edits are discarded. Describe each site under Sensors, and then publish the page again.";
  }
  return (
    <ActionDialog
      title="Set up the sites again"
      action="Discard the edits"
      kind="danger"
      onSubmit={reset}
      onClose={onClose}
    >
      <p>Do this only if no backup repairs the damage.</p>
      <p>
        This removes the public page with its settings, and discards the names, positions and statuses that were
        entered. Private sites stay off the public list, and all readings are kept.
      </p>
    </ActionDialog>
  );
}
