// Notes the repair of a sensor.

import { useState } from "preact/hooks";
import { change } from "../../api/networks";
import { timeZone } from "../../api/timeZone";
import { dateTime, fromWallClock, wallClock } from "../../lib/time";
import { ActionDialog } from "../../ui/ActionDialog";
import { Checkbox } from "../../ui/controls";
import { Input } from "../../ui/form";
import type { Flag } from "./History";
import type { SiteProps } from "./sensors";

const NOTE_LENGTH_MAX = 500;

interface RepairProps extends SiteProps {
  /** The flags of the site that have no end. */
  open: Flag[];
  onClose: () => void;
}

export function RepairDialog({ network, site: { site_id, site_name }, open, onChange, onClose }: RepairProps) {
  const [note, setNote] = useState("");
  const [time, setTime] = useState<string>();
  const [endsFlags, setEndsFlags] = useState(true);
  const reasons = [...new Set(open.map(({ reason }) => reason ?? "no reason given"))].join("; ");
  const name = site_name || site_id;
  const now = dateTime(wallClock(Date.now(), timeZone.value)).replace(" ", "T").slice(0, 16);
  async function save() {
    const at = time && new Date(fromWallClock(Date.parse(`${time}Z`), timeZone.value)).toISOString();
    // Only flags that the dialog has shown may end.
    await change("note-repair", network.name, { site_id, note, at, keeps_flags: !endsFlags || open.length === 0 });
    onChange();
    return `Noted the repair of ${name}.`;
  }
  return (
    <ActionDialog title={`Repair of ${name}`} action="Save" kind="primary" onSubmit={save} onClose={onClose}>
      <Input
        label="What was done (not published)"
        rows={3}
        value={note}
        onChange={setNote}
        required
        maxLength={NOTE_LENGTH_MAX}
      />
      <Input
        label={`When, in ${timeZone.value}`}
        type="datetime-local"
        value={time ?? now}
        onChange={setTime}
        required
        max={now}
      />
      {open.length > 0 && (
        <Checkbox
          label={`Stop excluding readings from then on (${reasons})`}
          checked={endsFlags}
          onChange={setEndsFlags}
        />
      )}
    </ActionDialog>
  );
}
