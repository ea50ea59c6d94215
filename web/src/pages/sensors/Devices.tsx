// Adds, lists and removes devices, assigns their keys, and shows the settings and the first reading of a new one.

import { Plus, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { getJson, isOperator, postJson, request } from "../../api/http";
import { rules } from "../../api/rules";
import { runQuery } from "../../api/query";
import { localTime } from "../../api/timeZone";
import { useRequest } from "../../lib/hooks";
import { useTicks } from "../../lib/refresh";
import { identifier, literal } from "../../lib/sql";
import { ActionDialog } from "../../ui/ActionDialog";
import { Card, Notice, Pending, ScrollTable } from "../../ui/content";
import { Button, Checkbox, OperatorHint, Select } from "../../ui/controls";

const REFRESH_MS = 2000;
const FIELDS = {
  name: "Name",
  table: "Table",
  position: "Position, as LAT,LON",
  broker: "MQTT broker",
  topic: "Topic",
};

/** The response of `/api/v1/devices`. Times are in Unix milliseconds. */
type Reply = { devices: Device[]; kinds: [string, string][]; settings: string; notes: string[] };
type Added = Reply & { name: string };
interface Device {
  name: string;
  kind: string;
  table: string;
  site: string | null;
  last_write: { time_ms: number } | null;
  last_refusal: { time_ms: number; message: string } | null;
  instruments: { sites: string[]; used: Record<string, string>; unused: string[] }[];
}

export function Devices() {
  const version = useTicks(REFRESH_MS);
  const list = useRequest(isOperator.value ? "devices" : null, (signal) => getJson<Reply>("devices", signal), version);
  const [kinds, setKinds] = useState<Reply["kinds"]>();
  const [added, setAdded] = useState<Added>();
  const [removing, setRemoving] = useState("");
  const [assigning, setAssigning] = useState<Device>();
  if (!isOperator.value) return <OperatorHint action="manage devices" />;

  async function remove() {
    await request("DELETE", `devices/${removing}`);
    if (added?.name === removing) setAdded(undefined);
    return `Removed ${removing}.`;
  }
  const add = (
    <Button icon={Plus} kind="primary" disabled={!list.data} onClick={() => setKinds(list.data?.kinds)}>
      Add a device
    </Button>
  );
  const dialog = { title: `Remove ${removing}`, action: "Remove", onSubmit: remove, onClose: () => setRemoving("") };
  return (
    <>
      {added && <Setup added={added} device={list.data?.devices.find(({ name }) => name === added.name)} />}
      <Card title="Devices" class="grow" note="Readings and refusals since the nodes started" actions={add}>
        {!list.data && <Pending request={list} what="the devices" />}
        <ScrollTable
          label="List of devices"
          names={["Name", "Kind", "Table", "Site", "Last reading", "Last refusal", "Keys", "Remove"]}
        >
          {list.data?.devices.map(({ name, kind, table, site, last_write, last_refusal, instruments }, index, all) => (
            <tr key={name}>
              <td>{name}</td>
              <td>{kind}</td>
              <td>{table}</td>
              <td>{site ?? "(gateway)"}</td>
              <td>{last_write ? localTime(last_write.time_ms) : "None"}</td>
              <td>{last_refusal && `${localTime(last_refusal.time_ms)} ${last_refusal.message}`}</td>
              <td>
                <Button kind="quiet" onClick={() => setAssigning(all[index])}>
                  {new Set(instruments.flatMap(({ used }) => Object.keys(used))).size} used,{" "}
                  {new Set(instruments.flatMap(({ unused }) => unused)).size} unused
                </Button>
              </td>
              <td>
                <Button icon={Trash2} label={`Remove ${name}`} kind="quiet" onClick={() => setRemoving(name)} />
              </td>
            </tr>
          ))}
        </ScrollTable>
      </Card>
      {kinds && <AddDialog kinds={kinds} onAdd={setAdded} onClose={() => setKinds(undefined)} />}
      {assigning && <KeysDialog device={assigning} onClose={() => setAssigning(undefined)} />}
      {removing && (
        <ActionDialog kind="danger" {...dialog}>
          Its token is revoked, and its readings stay.
        </ActionDialog>
      )}
    </>
  );
}

type AddProps = { kinds: Reply["kinds"]; onAdd: (it: Added) => void; onClose: () => void };

function AddDialog({ kinds, onAdd, onClose }: AddProps) {
  const [texts, setTexts] = useState<Record<string, string | undefined>>({ kind: kinds[0]![0] });
  const [gateway, setGateway] = useState(false);
  const set = (field: string, text: string) => setTexts((texts) => ({ ...texts, [field]: text.trim() || undefined }));
  async function add() {
    const { name = "", ...device } = texts;
    const body = JSON.stringify({ ...device, gateway });
    onAdd({ ...(await postJson<Reply>(`devices/${encodeURIComponent(name)}`, { body })), name });
    return `Added ${name}.`;
  }
  const statuses = [
    ["", "Default"] as const,
    ...rules.statuses.filter((it) => it.is_in_service).map(({ name }) => name),
  ];
  return (
    <ActionDialog title="Add a device" action="Add" kind="primary" onSubmit={add} onClose={onClose}>
      <div class="fields">
        <Select label="Kind" value={texts.kind!} options={kinds} onChange={(kind) => set("kind", kind)} />
        <Select label="Status" value={texts.status ?? ""} options={statuses} onChange={(it) => set("status", it)} />
      </div>
      {Object.entries(FIELDS).map(([field, label]) => (
        <label class="field" key={field}>
          <span>{field === "name" ? label : `${label} (optional)`}</span>
          <input required={field === "name"} onInput={(event) => set(field, event.currentTarget.value)} />
        </label>
      ))}
      <Checkbox label="A gateway, whose messages name many sites" checked={gateway} onChange={setGateway} />
    </ActionDialog>
  );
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
    const reply: Reply = await (await request("PATCH", `devices/${device.name}`, { body })).json();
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

function Setup({ added, device }: { added: Added; device?: Device }) {
  const writtenAt = device?.last_write?.time_ms ?? 0;
  const reading = useRequest(writtenAt ? added.name : null, (signal) => lastReading(device!, signal), writtenAt);
  const refusal = (device?.last_refusal?.time_ms ?? 0) > writtenAt && device?.last_refusal?.message;
  const progress = writtenAt ? `Received a reading: ${reading.data ?? "…"}` : "Waiting for the first reading…";
  return (
    <Card title={`Settings for ${added.name}`} note="The token cannot be shown again">
      <div class="body">
        <pre>{[added.settings, ...added.notes].join("\n\n")}</pre>
        <Notice tone={refusal ? "bad" : writtenAt ? "good" : "idle"}>
          {refusal ? `Refused: ${refusal}` : progress}
        </Notice>
      </div>
    </Card>
  );
}

async function lastReading({ table, site }: Device, signal: AbortSignal): Promise<string> {
  const sql = `SELECT * FROM ${identifier(table)} WHERE ${site ? `sensor = ${literal(site)}` : "true"} ORDER BY time DESC LIMIT 1`;
  const { columns } = await runQuery(sql, { timeZone: "UTC", signal });
  return columns.flatMap((column) => (column.text(0) ? `${column.name} ${column.text(0)}` : [])).join(", ");
}
