// Shows the device that sends a sensor's readings, assigns its keys, and removes it.

import { useState } from "preact/hooks";
import { isOperator, request } from "../../api/http";
import { localTime } from "../../api/timeZone";
import { href } from "../../lib/router";
import { ActionButton, ActionDialog } from "../../ui/ActionDialog";
import { Card, Figures, Notice, ScrollTable } from "../../ui/content";
import { Button, Checkbox, Select } from "../../ui/controls";
import { refusalOf, type Device, type Sensor } from "./sensors";
import { retire } from "./sites";

export function DeviceCard({ sensor, device, onChange }: { sensor: Sensor; device: Device; onChange: () => void }) {
  const [retires, setRetires] = useState(true);
  const [isAssigning, setAssigning] = useState(false);
  const { name, kind, table, last_write } = device;
  const { site } = sensor;
  // A gateway also serves other sites, so it is managed on its own page.
  const isShared = site && !device.site;
  const refusal = refusalOf(device);
  async function remove() {
    if (site && retires) await retire(table, site.site_id);
    await request("DELETE", `devices/${name}`);
    if (!site) location.hash = href("sensors", { table });
  }
  return (
    <Card title="Device" note={kind}>
      <div class="body">
        <Figures
          items={{
            ...(isShared && { Gateway: <a href={href("sensors", { table, device: name })}>{name}</a> }),
            "Last message": last_write ? localTime(last_write.time_ms) : "None since the node started",
          }}
        />
        {refusal && <Notice tone="bad">Refused: {refusal}</Notice>}
      </div>
      {!isShared && (
        <footer>
          <Button isAllowed={isOperator.value} onClick={() => setAssigning(true)}>
            Keys: {countKeys(device.instruments)}
          </Button>
          <ActionButton action="Remove" kind="danger" run={remove} onDone={onChange}>
            <p>The device can send no more readings. Those that it has sent stay.</p>
            {site && (
              <Checkbox
                label="Also retire the sensor, so that it is not reported as silent"
                checked={retires}
                onChange={setRetires}
              />
            )}
          </ActionButton>
        </footer>
      )}
      {isAssigning && <KeysDialog device={device} onClose={() => setAssigning(false)} />}
    </Card>
  );
}

function countKeys(instruments: Device["instruments"]): string {
  const used = new Set(instruments.flatMap(({ used }) => Object.keys(used)));
  const unused = new Set(instruments.flatMap(({ unused }) => unused));
  return `${used.size} used, ${unused.size} unused`;
}

function KeysDialog({ device, onClose }: { device: Device; onClose: () => void }) {
  const [key, setKey] = useState("");
  const [meaning, setMeaning] = useState("");
  const [site, setSite] = useState("");
  const keys = device.instruments
    .filter(({ sites }) => !site || sites.includes(site))
    .flatMap(({ used, unused }) => [...Object.entries(used), ...unused.map((name) => [name, "Unused"] as const)]);
  const rows = new Map(keys.map((row) => [row.join(), row]));
  const sites = [["", "All that have the key"] as const, ...new Set(device.instruments.flatMap((it) => it.sites))];
  async function assign() {
    const body = JSON.stringify({ key, meaning, sites: site ? [site] : [] });
    const reply: { notes: string[] } = await (await request("PATCH", `devices/${device.name}`, { body })).json();
    return `${reply.notes.join("; ")}.`;
  }
  return (
    <ActionDialog title={`Keys of ${device.name}`} action="Assign" kind="primary" onSubmit={assign} onClose={onClose}>
      {!device.site && <Select label="Site" value={site} options={sites} onChange={setSite} />}
      <ScrollTable label="List of keys" names={["Key", "Meaning"]}>
        {[...rows].map(([id, [name, text]]) => (
          <tr key={id}>
            <td>{name}</td>
            <td>{text}</td>
          </tr>
        ))}
      </ScrollTable>
      <label class="field">
        <span>Key to assign, also in its stored readings</span>
        <input required onInput={(event) => setKey(event.currentTarget.value.trim())} />
      </label>
      <label class="field">
        <span>Its parameter and unit, as in OZONE:PPM</span>
        <input required onInput={(event) => setMeaning(event.currentTarget.value.trim())} />
      </label>
    </ActionDialog>
  );
}
