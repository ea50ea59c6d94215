// Brings the nearby monitors of agencies into a network, calibrates its sensors by them, and shows those jobs.

import { useState } from "preact/hooks";
import { change, read } from "../../api/networks";
import type { Network } from "../../api/types";
import { capitalize, sentence } from "../../lib/format";
import { useRefreshed, useTicks } from "../../lib/refresh";
import { ActionButton } from "../../ui/ActionDialog";
import { Badge, Card, Pending } from "../../ui/content";
import { Select } from "../../ui/controls";
import { Input } from "../../ui/form";

const REFRESH_MS = 2000;
const SERVICES = [
  ["airnow", "AirNow: the United States, Canada and Mexico"],
  ["openaq", "OpenAQ: worldwide, with a key"],
] as const;
const STATES = {
  pending: { tone: "info", label: "Running" },
  ok: { tone: "good", label: "Working" },
  failing: { tone: "bad", label: "Failing" },
} as const;

type Job = { name: string; task: string; state: keyof typeof STATES; message: string };

export function Monitors({ network: { name: table, may_have_monitors, has_sensors } }: { network: Network }) {
  const [changes, setChanges] = useState(0);
  const onDone = () => setChanges(changes + 1);
  const jobs = useRefreshed(table, (signal) => read<Job[]>("jobs", table, {}, signal), useTicks(REFRESH_MS) + changes);
  const [service, setService] = useState("airnow");
  const [key, setKey] = useState("");
  const add = () => change("jobs", table, { add_monitors: service === "openaq" ? { openaq_key: key.trim() } : {} });
  return (
    <Card title="Monitors" note="The official instruments of agencies">
      {jobs.error && <Pending request={jobs} what="the scheduled jobs" />}
      <ul class="list">
        {jobs.data?.map(({ name, task, state, message }) => (
          <li key={name} class="body">
            <div class="row">
              {capitalize(task)} <Badge {...STATES[state]} />
              <ActionButton action="Stop" run={() => change("jobs", table, { remove: { name } })} onDone={onDone}>
                The node will no longer {task}. What it has stored stays.
              </ActionButton>
            </div>
            {message && <p class="note">{sentence(message)}</p>}
          </li>
        ))}
      </ul>
      <footer>
        <ActionButton action="Add nearby monitors" run={add} onDone={onDone}>
          <p>The node will keep fetching the monitors within about 30 km. They also appear on the public page.</p>
          <Select label="Service" value={service} options={SERVICES} onChange={setService} />
          {service === "openaq" && <Input label="Your key from openaq.org" value={key} onChange={setKey} required />}
        </ActionButton>
        {may_have_monitors && has_sensors && (
          <ActionButton
            action="Calibrate all sensors"
            run={() => change("jobs", table, { calibrate: { parameter: "PM2.5" } })}
            onDone={onDone}
          >
            Each day, the node will compare the sensors that stand near a monitor with it, and correct the PM2.5 of all
            sensors of their make. It also corrects the last 90 days, and uses only corrections that pass a test.
          </ActionButton>
        )}
      </footer>
    </Card>
  );
}
