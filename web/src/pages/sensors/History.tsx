// Shows the past of a sensor: its first reading, its repairs and its flags, which can be undone.

import { Upload, Wrench } from "lucide-preact";
import { useState } from "preact/hooks";
import { mayAnnotate, mayWrite } from "../../api/http";
import { change } from "../../api/networks";
import { localTime } from "../../api/timeZone";
import type { Loaded } from "../../lib/hooks";
import { ActionButton } from "../../ui/ActionDialog";
import { Card, Notice, Pending } from "../../ui/content";
import { Button } from "../../ui/controls";
import { AddHistory } from "./AddHistory";
import { RepairDialog } from "./RepairDialog";
import type { SiteProps } from "./sensors";

/** A row of `TABLE_flags`. It has further fields, which identify it. */
export interface Flag {
  parameter: string | null;
  channel: string | null;
  from_utc: string | null;
  to_utc: string | null;
  reason: string | null;
  /** `confirm`, `repair`, or null if the flag excludes readings. */
  action: string | null;
}

export function History({ flags, ...props }: SiteProps & { flags: Loaded<Flag[]> }) {
  const [dialog, setDialog] = useState<"history" | "repair">();
  const onClose = () => setDialog(undefined);
  const { first_utc } = props.site;
  const all = flags.data ?? [];
  return (
    <Card title="History">
      <ul class="body">
        {decisionsOf(all.filter((flag) => !isOpen(flag))).map((decision) => (
          <li key={JSON.stringify(decision)}>
            <Decision {...props} flags={decision} />
          </li>
        ))}
        <li>{first_utc ? `First reading ${localTime(Date.parse(first_utc))}` : "No reading yet"}</li>
      </ul>
      {flags.error && <Pending request={flags} what="the repairs and flags" />}
      {mayAnnotate.value && (
        <footer>
          <Button icon={Wrench} onClick={() => setDialog("repair")}>
            Note a repair
          </Button>
          <Button icon={Upload} isAllowed={mayWrite.value} onClick={() => setDialog("history")}>
            Add history
          </Button>
        </footer>
      )}
      {dialog === "repair" && <RepairDialog {...props} open={all.filter(isOpen)} onClose={onClose} />}
      {dialog === "history" && <AddHistory {...props} onClose={onClose} />}
    </Card>
  );
}

/** Shows the flags that still exclude new readings. */
export function Exclusions({ flags, ...props }: SiteProps & { flags: Flag[] }) {
  return decisionsOf(flags.filter(isOpen)).map((decision) => (
    <Notice key={JSON.stringify(decision)} tone="info">
      <Decision {...props} flags={decision} />
    </Notice>
  ));
}

function isOpen({ action, to_utc }: Flag): boolean {
  return !action && !to_utc;
}

/** Groups the flags that were made together, as those of a channel are for each size of particles. The latest is first. */
function decisionsOf(flags: Flag[]): Flag[][] {
  return [...Map.groupBy(flags, (it) => [it.from_utc, it.to_utc, it.reason, it.action].join()).values()].reverse();
}

function Decision({ network, flags, onChange }: SiteProps & { flags: Flag[] }) {
  const { from_utc, to_utc, reason, action, parameter, channel } = flags[0]!;
  const from = localTime(Date.parse(from_utc ?? ""), "the start");
  if (action === "repair") return <>{`Repaired ${from}: ${reason}`}</>;
  const parameters = parameter ? [...new Set(flags.map((flag) => flag.parameter))].join(", ") : "all readings";
  const subject = channel ? `one channel of ${parameters}` : parameters;
  const period = to_utc ? `from ${from} until ${localTime(Date.parse(to_utc))}` : `since ${from}`;
  const text = `${action === "confirm" ? "Confirmed" : "Excluded"} ${subject} ${period}${reason ? `: ${reason}` : ""}.`;
  async function undo() {
    for (const flag of flags) await change("remove-flag", network.name, flag);
  }
  return (
    <div class="row">
      {text}
      {mayAnnotate.value && (
        <ActionButton action="Undo" run={undo} onDone={onChange}>
          The checks alone will decide again whether these readings count.
        </ActionButton>
      )}
    </div>
  );
}
