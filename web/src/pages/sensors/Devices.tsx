// Adds, lists and removes devices, assigns their keys, and shows the settings and the first reading of a new one.

import { Plus, Trash2 } from "lucide-preact";
import { useState } from "preact/hooks";
import { getJson, isOperator, mayTend, postJson, request } from "../../api/http";
import { versionOf } from "../../api/networks";
import { runQuery } from "../../api/query";
import { localTime } from "../../api/timeZone";
import type { Network } from "../../api/types";
import { useRequest } from "../../lib/hooks";
import { useTicks } from "../../lib/refresh";
import { identifier, literal } from "../../lib/sql";
import { ActionDialog } from "../../ui/ActionDialog";
import { Card, Notice, Pending, ScrollTable } from "../../ui/content";
import { Button, Checkbox, OperatorHint, Select } from "../../ui/controls";
import { More } from "../../ui/form";
import { AddDevice, type Kind } from "./AddDevice";
import { loadSites, retire } from "./sites";

const REFRESH_MS = 2000;
const DEFAULT_TABLE = "air";

/** The response of `/api/v1/devices`. Times are in Unix milliseconds. */
type Reply = { devices: Device[]; kinds: Kind[]; settings: string; notes: string[] };
type Added = Reply & { name: string; title: string };
interface Device {
  name: string;
  kind: string;
  table: string;
  site: string | null;
  last_write: { time_ms: number } | null;
  last_refusal: { time_ms: number; message: string } | null;
  instruments: { sites: string[]; used: Record<string, string>; unused: string[] }[];
}

export function Devices({ networks }: { networks: Network[] }) {
  const version = useTicks(REFRESH_MS);
  const list = useRequest(mayTend.value ? "devices" : null, (signal) => getJson<Reply>("devices", signal), version);
  const [kinds, setKinds] = useState<Reply["kinds"]>();
  const [added, setAdded] = useState<Added>();
  const [removing, setRemoving] = useState<Device>();
  const [retires, setRetires] = useState(true);
  const networkOf = (table: string) => networks.find(({ name, added }) => name === table || added.includes(table));
  const network = networkOf(DEFAULT_TABLE);
  const sitesRequest = useRequest(
    network?.name ?? null,
    (signal) => loadSites(DEFAULT_TABLE, signal),
    network && versionOf(network),
  );
  const sites = sitesRequest.data ?? [];
  function titleOf({ name, table, site }: Device): string {
    return (networkOf(table) === network && sites.find(({ site_id }) => site_id === site)?.site_name) || name;
  }
  const [assigning, setAssigning] = useState<Device>();
  if (!mayTend.value) return <OperatorHint action="manage devices" />;

  const hasSite = removing?.site && networkOf(removing.table);
  async function remove(device: Device) {
    if (hasSite && retires) await retire(device.table, device.site!);
    await request("DELETE", `devices/${device.name}`);
    if (added?.name === device.name) setAdded(undefined);
    return `Removed ${titleOf(device)}.`;
  }
  async function addDevice(name: string, title: string, device: object) {
    const reply = await postJson<Reply>(`devices/${encodeURIComponent(name)}`, { body: JSON.stringify(device) });
    setAdded({ ...reply, name, title });
  }
  // Without the sites, a new device could get the ID of an old site by accident.
  const isLoading = !list.data || (network && !sitesRequest.data && !sitesRequest.error);
  const add = (
    <Button icon={Plus} kind="primary" disabled={isLoading} onClick={() => setKinds(list.data?.kinds)}>
      Add a device
    </Button>
  );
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
              <td>{titleOf(all[index]!)}</td>
              <td>{kind}</td>
              <td>{table}</td>
              <td>{site ?? "(gateway)"}</td>
              <td>{last_write ? localTime(last_write.time_ms) : "None"}</td>
              <td>{last_refusal && `${localTime(last_refusal.time_ms)} ${last_refusal.message}`}</td>
              <td>
                {isOperator.value ? (
                  <Button kind="quiet" onClick={() => setAssigning(all[index])}>
                    {countKeys(instruments)}
                  </Button>
                ) : (
                  countKeys(instruments)
                )}
              </td>
              <td>
                <Button
                  icon={Trash2}
                  label={`Remove ${titleOf(all[index]!)}`}
                  kind="quiet"
                  onClick={() => setRemoving(all[index])}
                />
              </td>
            </tr>
          ))}
        </ScrollTable>
      </Card>
      {kinds && (
        <AddDevice
          {...{ kinds, sites }}
          names={list.data?.devices.map(({ name }) => name) ?? []}
          onAdd={addDevice}
          onClose={() => setKinds(undefined)}
        />
      )}
      {assigning && <KeysDialog device={assigning} onClose={() => setAssigning(undefined)} />}
      {removing && (
        <ActionDialog
          title={`Remove ${titleOf(removing)}`}
          action="Remove"
          kind="danger"
          onSubmit={() => remove(removing)}
          onClose={() => setRemoving(undefined)}
        >
          <p>It can send no more readings. Those that it has sent stay.</p>
          {hasSite && (
            <Checkbox
              label="Also retire its site, so that it is not reported as silent"
              checked={retires}
              onChange={setRetires}
            />
          )}
        </ActionDialog>
      )}
    </>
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
    <Card title={`Settings for ${added.title}`} note="The token cannot be shown again">
      <div class="body">
        <pre>{added.settings}</pre>
        <More label="Technical notes, if no reading arrives">
          <pre>{added.notes.join("\n\n")}</pre>
        </More>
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
