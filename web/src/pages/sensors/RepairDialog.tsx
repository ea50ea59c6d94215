// Notes the repair of a sensor, and shows its earlier ones.

import { useState } from "preact/hooks";
import { change } from "../../api/networks";
import { localTime, timeZone } from "../../api/timeZone";
import { useRequest } from "../../lib/hooks";
import { dateTime, fromWallClock, wallClock } from "../../lib/time";
import { ActionDialog } from "../../ui/ActionDialog";
import { Checkbox } from "../../ui/controls";
import { Input } from "../../ui/form";
import { loadFlags, type Rule } from "../air/flags";
import type { Site } from "./sites";

const NOTE_LENGTH_MAX = 500;

interface RepairProps {
  table: string;
  site: Pick<Site, "site_id" | "site_name">;
  onSave?: () => void;
  onClose: () => void;
}

export function RepairDialog({ table, site: { site_id, site_name }, onSave, onClose }: RepairProps) {
  const [note, setNote] = useState("");
  const [time, setTime] = useState<string>();
  const [endsFlags, setEndsFlags] = useState(true);
  const all = useRequest(table, (signal) => loadFlags(table, "", signal)).data ?? [];
  const open = all.filter((rule) => rule.site_id === site_id && !rule.action && !rule.to_utc);
  const reasons = [...new Set(open.map(({ reason }) => reason ?? "no reason given"))].join("; ");
  const name = site_name || site_id;
  const now = dateTime(wallClock(Date.now(), timeZone.value)).replace(" ", "T").slice(0, 16);
  async function save() {
    const at = time && new Date(fromWallClock(Date.parse(`${time}Z`), timeZone.value)).toISOString();
    // Only flags that the dialog has shown may end.
    await change("note-repair", table, { site_id, note, at, keeps_flags: !endsFlags || open.length === 0 });
    onSave?.();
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
      {describeRepairs(all, site_id).map((text) => (
        <p key={text} class="note">
          {text}
        </p>
      ))}
    </ActionDialog>
  );
}

/** Returns a line for each repair of a site, the latest first. */
export function describeRepairs(rules: Rule[], site_id: string): string[] {
  const repairs = rules.filter((rule) => rule.site_id === site_id && rule.action === "repair");
  return repairs.reverse().map(({ from_ms, reason }) => `Repaired ${localTime(from_ms)}: ${reason}`);
}
