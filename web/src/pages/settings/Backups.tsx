// Schedules backups, starts one, and says how the last one went.

import { useState } from "preact/hooks";
import { loadBackupJob, type BackupJob } from "../../api/backups";
import { isOperator, request } from "../../api/http";
import { localTime } from "../../api/timeZone";
import { capitalize, count } from "../../lib/format";
import { useRefreshed, useTicks } from "../../lib/refresh";
import { ActionDialog } from "../../ui/ActionDialog";
import { Card, Notice, Pending } from "../../ui/content";
import { Button, Select } from "../../ui/controls";
import { FormError, Input, useSubmit } from "../../ui/form";
import { report } from "../../ui/toast";

const REFRESH_MS = 2000;
const KEEP_DEFAULT = 30;
const DAY_S = 86_400;
const INTERVALS: Record<string, string> = { [DAY_S / 4]: "Every 6 hours", [DAY_S]: "Daily", [7 * DAY_S]: "Weekly" };

export function Backups() {
  const [changes, setChanges] = useState(0);
  const ticks = useTicks(REFRESH_MS);
  const job = useRefreshed(isOperator.value ? "backups" : null, loadBackupJob, ticks + changes);
  if (!isOperator.value) return null;
  return (
    <Card title="Backups">
      {job.data === undefined ? (
        <Pending request={job} what="the backups" />
      ) : (
        <Schedule job={job.data} onChange={() => setChanges(changes + 1)} />
      )}
    </Card>
  );
}

function Schedule({ job, onChange }: { job: BackupJob | null; onChange: () => void }) {
  const [location, setLocation] = useState(job?.backup.location ?? "");
  const [interval, chooseInterval] = useState(String(job?.interval_s ?? DAY_S));
  const [isStopping, setStopping] = useState(false);
  const [keep, setKeep] = useState(String(job?.backup.keep ?? KEEP_DEFAULT));
  const intervals = Object.entries({ [interval]: `Every ${count(Number(interval), "second")}`, ...INTERVALS });

  const { submit, isBusy, error } = useSubmit(async () => {
    const body = JSON.stringify({ location: location.trim(), interval_s: Number(interval), keep: Number(keep) });
    await request("POST", "backups", { body });
    onChange();
    return "Backups are scheduled.";
  });
  async function start() {
    await request("POST", "back-up");
    onChange();
    return "The backup has started.";
  }
  async function stop() {
    await request("DELETE", "backups");
    onChange();
    return "No further backups will be made.";
  }
  return (
    <>
      <form class="body" onSubmit={submit}>
        <LastResult job={job} />
        <Input label="Folder" required value={location} placeholder="/media/usb/overlay" onChange={setLocation} />
        <p class="hint">Use a USB stick or another disk of the node’s machine. The node checks each backup.</p>
        <Select label="How often" value={interval} options={intervals} onChange={chooseInterval} />
        <Input label="Backups to keep" type="number" min={1} required value={keep} onChange={setKeep} />
        {error && <FormError error={error} />}
        <div class="actions">
          <Button kind="primary" disabled={isBusy}>
            {job ? "Save" : "Schedule backups"}
          </Button>
          {job && (
            <>
              <Button disabled={job.state === "pending"} onClick={() => void report(start)}>
                Back up now
              </Button>
              <Button onClick={() => setStopping(true)}>Stop backups</Button>
            </>
          )}
        </div>
      </form>
      {isStopping && (
        <ActionDialog
          title="Stop backups?"
          action="Stop"
          kind="danger"
          onSubmit={stop}
          onClose={() => setStopping(false)}
        >
          <p>The existing backups remain, but new readings will have none.</p>
        </ActionDialog>
      )}
    </>
  );
}

function LastResult({ job }: { job: BackupJob | null }) {
  if (!job)
    return <Notice tone="warn">No backup is scheduled. If the node’s disk fails, its readings are lost.</Notice>;
  if (job.state === "pending") return <Notice tone="info">A backup is running.</Notice>;
  const hasFailed = job.state === "failing";
  const result = job.is_partial ? "was incomplete" : hasFailed ? "failed" : "succeeded";
  return (
    <Notice tone={hasFailed ? "bad" : job.is_partial ? "warn" : "good"}>
      <strong>
        The last backup {result} on {localTime(job.ran_at ?? NaN)}.
      </strong>{" "}
      {capitalize(job.message)}.{hasFailed && " The node will try again."}
      {hasFailed && job.succeeded_at !== null && ` It last succeeded on ${localTime(job.succeeded_at)}.`}
    </Notice>
  );
}
