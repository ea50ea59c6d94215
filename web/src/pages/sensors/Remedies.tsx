// Explains a problem of a sensor, and offers the remedies that fit it.

import { useState } from "preact/hooks";
import { mayAnnotate } from "../../api/http";
import { change } from "../../api/networks";
import { rules } from "../../api/rules";
import { localTime } from "../../api/timeZone";
import { capitalize, number } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { unitSymbol } from "../../map/readings";
import { ActionButton, ActionDialog } from "../../ui/ActionDialog";
import { Figures, Notice, Pending } from "../../ui/content";
import { Button, Segmented } from "../../ui/controls";
import { loadWeek, stateOf, type Problem, type SiteProps } from "./sensors";
import { retire } from "./sites";

type Props = SiteProps & { problem: Problem };

export function Remedies(props: Props) {
  const { network, site, problem, onChange } = props;
  const [isChoosing, setChoosing] = useState(false);
  const table = network.name;
  const { site_id, parameter } = problem;
  const from_utc = problem.since_utc ?? new Date().toISOString();
  const since = localTime(Date.parse(from_utc));
  const rule = { site_id, parameter, from_utc };
  const remedy = (action: string, effect: string, run: () => Promise<unknown>) => (
    <ActionButton {...{ action, run }} onDone={onChange}>
      {effect}
    </ActionButton>
  );
  const exclude = remedy(
    "Exclude readings",
    `The map, the alerts and the reports will ignore this sensor's ${parameter ?? "readings"} from ${since} until you note a repair. Nothing is deleted.`,
    () => change("add-flag", table, { ...rule, reason: problem.problem }),
  );
  const confirm = remedy(
    "Confirm readings",
    `The readings from ${since} until now will count, although the neighbours contradict them.`,
    () => change("add-flag", table, { ...rule, to_utc: new Date().toISOString(), action: "confirm" }),
  );
  const indoors = remedy(
    "Mark as indoors",
    `The sensor will count as indoors from ${since}. It leaves the public page, and raises no smoke alert.`,
    () => change("edit-site", table, { site_id, status: "indoor", from: from_utc }),
  );
  const retirement = remedy(
    "Retire",
    `The sensor leaves the public page and the alerts. Its readings stay. To bring it back, ${site.listing === "withdrawn" ? "give it the status private again" : "edit its status"}.`,
    () => retire(table, site_id),
  );
  const channel = <Button onClick={() => setChoosing(true)}>Choose a channel</Button>;

  /** The work at the sensor, and the remedies in the console. */
  const advice: Record<string, [string, ...unknown[]]> = {
    silent: parameter ? ["Restart it, and check the cable of this part."] : ["Check its power and Wi-Fi.", retirement],
    incomplete: ["Check its power supply and the strength of its Wi-Fi."],
    "channels disagree": ["Clean its inlets.", channel],
    "channels drift": ["Clean its inlets.", channel],
    unconfirmed: ["Look for a source nearby, or a blocked inlet.", confirm, exclude],
    "probably indoors": ["Ask its host where it is.", site.site_status !== "private" && indoors],
    "unlike neighbours": ["Look for a source nearby or a blocked inlet, or calibrate it.", exclude],
    "calibration worse": ["Calibrate it again with recent days."],
  };
  const [visit, ...remedies] = advice[problem.problem] ?? ["Restart and clean it, or replace it.", exclude, retirement];
  return (
    <Notice tone={stateOf(problem).tone}>
      <p>
        {capitalize(problem.reason)} <strong>{visit}</strong>
      </p>
      {mayAnnotate.value && <div class="row">{remedies}</div>}
      {isChoosing && <ChannelDialog {...props} from_utc={from_utc} onClose={() => setChoosing(false)} />}
    </Notice>
  );
}

function ChannelDialog({ from_utc, onClose, ...props }: Props & { from_utc: string; onClose: () => void }) {
  const { site_id, parameter } = props.problem;
  const week = useRequest(parameter, (signal) => loadWeek(props, parameter!, signal));
  const channels = week.data?.channels;
  const [chosen, setChosen] = useState("");
  const channel = chosen || (channels?.recommended ?? "");
  const unit = unitSymbol(week.data?.hours.at(-1)?.unit ?? "", rules.unit_symbols);
  const mean = (value?: number | null) => (typeof value === "number" ? `${number(value)} ${unit}` : "No value");
  async function save() {
    await change("use-channel", props.network.name, { site_id, parameter, channel, from_utc });
    props.onChange();
    return `Only channel ${channel} counts now.`;
  }
  let recommendation = `Channel ${channels?.recommended} is closer to the neighbours, so it is recommended.`;
  if (!channels?.recommended) {
    const cause = channels?.neighbours
      ? "The neighbours do not show which one works"
      : "No neighbour can confirm either";
    recommendation = `${cause}. Beware of the lower one: a blocked channel would hide smoke.`;
  }
  return (
    <ActionDialog
      title="Choose a channel"
      action={`Use channel ${channel}`.trim()}
      kind="primary"
      disabled={!channel}
      onSubmit={save}
      onClose={onClose}
    >
      {week.data ? (
        <>
          <Figures
            items={{
              "Channel A": mean(channels?.a),
              "Channel B": mean(channels?.b),
              Neighbours: mean(channels?.neighbours),
            }}
          />
          <Notice tone={channels?.recommended === channel ? "good" : "warn"}>{recommendation}</Notice>
          <div>
            <Segmented
              label="Channel"
              value={channel}
              options={["A", "B"].map((name) => [name, `Channel ${name}`] as const)}
              onChange={setChosen}
            />
          </div>
          <p class="hint">
            These are the last day's means of {parameter}, before calibration. The channel counts alone from{" "}
            {localTime(Date.parse(from_utc))}, until you undo that or note a repair.
          </p>
        </>
      ) : (
        <Pending request={week} what="the channels" />
      )}
    </ActionDialog>
  );
}
