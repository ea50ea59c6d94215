// Offers the remedies that fit a problem of a sensor.

import { useState } from "preact/hooks";
import { change } from "../../api/networks";
import { localTime } from "../../api/timeZone";
import { href } from "../../lib/router";
import { ActionDialog } from "../../ui/ActionDialog";
import { Button } from "../../ui/controls";
import { RepairDialog } from "./RepairDialog";
import { retire } from "./sites";

/** A row of `TABLE_health`. The parameter is empty if the problem is the whole site's. */
export interface Problem {
  site_id: string;
  site_name: string;
  parameter: string;
  problem: string;
  reason: string;
  since_ms: number;
  removesValues: boolean;
  isPrivate: boolean;
}

interface Remedy {
  action: string;
  effect: string;
  apply: () => Promise<unknown>;
}

interface Advice {
  /** The instructions for work at the sensor. */
  visit: string;
  remedies: Remedy[];
  offersCalibration?: boolean;
}

export function Remedies({ table, problem, onChange }: { table: string; problem: Problem; onChange: () => void }) {
  const [chosen, setChosen] = useState<Remedy | "repair">();
  const { visit, remedies, offersCalibration } = advise(table, problem);
  const name = problem.site_name || problem.site_id;
  const onClose = () => setChosen(undefined);
  async function apply(remedy: Remedy) {
    await remedy.apply();
    onChange();
    return `Saved the change for ${name}.`;
  }
  const calibration = { table, tab: "calibration", site: problem.site_id, parameter: problem.parameter || undefined };
  return (
    <div class="remedies">
      <p class="hint">{visit}</p>
      <div class="row">
        {remedies.map((remedy) => (
          <Button key={remedy.action} onClick={() => setChosen(remedy)}>
            {remedy.action}
          </Button>
        ))}
        {offersCalibration && (
          <a class="button" href={href("sensors", calibration)}>
            Calibrate
          </a>
        )}
        <Button onClick={() => setChosen("repair")}>Note a repair</Button>
      </div>
      {chosen === "repair" && <RepairDialog table={table} site={problem} onSave={onChange} onClose={onClose} />}
      {chosen && chosen !== "repair" && (
        <ActionDialog
          title={`${name}: ${chosen.action}`}
          action={chosen.action}
          kind="primary"
          onSubmit={() => apply(chosen)}
          onClose={onClose}
        >
          <p>{problem.reason}</p>
          <p>{chosen.effect}</p>
        </ActionDialog>
      )}
    </div>
  );
}

function advise(table: string, { site_id, parameter, problem, since_ms, isPrivate }: Problem): Advice {
  const from_ms = Number.isNaN(since_ms) ? Date.now() : since_ms;
  const since = localTime(from_ms);
  const rule = { site_id, parameter: parameter || undefined, from_utc: new Date(from_ms).toISOString() };
  const channels = ["A", "B"].map((channel) => ({
    action: `Use channel ${channel}`,
    effect: `Channel ${channel} will count alone from ${since} until you note a repair. Choose it only if it agrees with the sensors nearby: a blocked channel reads low, and would hide smoke.`,
    apply: () => change("use-channel", table, { ...rule, channel }),
  }));
  const exclude = {
    action: "Exclude readings",
    effect: `The map, the alerts and the reports will ignore this site's ${parameter || "readings"} from ${since} until you note a repair. Nothing is deleted.`,
    apply: () => change("add-flag", table, { ...rule, reason: problem }),
  };
  const confirm = {
    action: "Confirm readings",
    effect: `The readings from ${since} until now will count, although the neighbours contradict them.`,
    apply: () => change("add-flag", table, { ...rule, to_utc: new Date().toISOString(), action: "confirm" }),
  };
  const indoors = {
    action: "Mark as indoors",
    effect: `The site will count as indoors from ${since}. It leaves the public page, and raises no smoke alert.`,
    apply: () => change("edit-site", table, { site_id, status: "indoor", from: rule.from_utc }),
  };
  const retirement = {
    action: "Retire",
    effect: `The site leaves this list, the public page and the alerts. Its readings stay. To bring it back, ${isPrivate ? "make it private again" : "change its status"} under Sites.`,
    apply: () => retire(table, site_id),
  };
  switch (problem) {
    case "silent":
      if (parameter) return { visit: "Restart the sensor, and check the cable of this part.", remedies: [] };
      return { visit: "Check its power and its Wi-Fi. If it is gone for good, retire it.", remedies: [retirement] };
    case "incomplete":
      return { visit: "Check its power supply and the strength of its Wi-Fi.", remedies: [] };
    case "channels disagree":
    case "channels drift":
      return {
        visit: "Clean its inlets. Until then, use the channel that agrees with the sensors nearby.",
        remedies: channels,
      };
    case "unconfirmed":
      return { visit: "Look for a source nearby, or a blocked inlet.", remedies: [confirm, exclude] };
    case "probably indoors":
      return { visit: "Ask its host where it is.", remedies: isPrivate ? [] : [indoors] };
    case "unlike neighbours":
      return { visit: "Look for a source nearby, or a blocked inlet.", remedies: [exclude], offersCalibration: true };
    case "calibration worse":
      return { visit: "Calibrate it again with recent days.", remedies: [], offersCalibration: true };
    default:
      return { visit: "Restart and clean the sensor, or replace it.", remedies: [exclude, retirement] };
  }
}
