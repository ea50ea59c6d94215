// Asks for the settings that apply to one kind of device, adds the device, and shows how to connect it.

import { Plus } from "lucide-preact";
import { useState } from "preact/hooks";
import { mayTend, postJson } from "../../api/http";
import { rules } from "../../api/rules";
import type { Network } from "../../api/types";
import { useRequest } from "../../lib/hooks";
import { identifierFor, isSameName } from "../../lib/names";
import { href } from "../../lib/router";
import { ActionDialog } from "../../ui/ActionDialog";
import { Card, Notice } from "../../ui/content";
import { Button, Checkbox, Select } from "../../ui/controls";
import { CopyField, FormError, Input, More } from "../../ui/form";
import { PositionField } from "./PositionField";
import { refusalOf, type Device } from "./sensors";
import { loadSites, statusOption } from "./sites";

const DEFAULT_TABLE = "air";

/** The response of `/api/v1/devices`. */
export type Devices = { devices: Device[]; kinds: Kind[] };
export type Added = { name: string; title: string; settings: string; credential: string; notes: string[] };

interface Kind {
  name: string;
  title: string;
  /** The default topic filter, if the kind can publish to a broker. */
  topic: string | null;
  is_gateway: boolean;
  sends_position: boolean;
}

interface AddDeviceProps {
  networkOf: (table: string) => Network | null | undefined;
  onAdd: (added: Added) => void;
}

export function AddDevice({ devices, ...props }: AddDeviceProps & { devices?: Devices }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <>
      <Button icon={Plus} kind="primary" isAllowed={mayTend.value} disabled={!devices} onClick={() => setOpen(true)}>
        Add a sensor
      </Button>
      {isOpen && devices && <AddDialog {...props} {...devices} onClose={() => setOpen(false)} />}
    </>
  );
}

function AddDialog({ kinds, devices, networkOf, onAdd, onClose }: AddDeviceProps & Devices & { onClose: () => void }) {
  // Without the sites, a new device could get the ID of an old site by accident.
  const known = useRequest("sites", async (signal) =>
    networkOf(DEFAULT_TABLE) ? loadSites(DEFAULT_TABLE, signal) : [],
  );
  const sites = known.data ?? [];
  const names = devices.map(({ name }) => name);
  const [kind, setKind] = useState(kinds[0]!);
  const [title, setTitle] = useState("");
  const [status, setStatus] = useState("");
  const [position, setPosition] = useState({ latitude: "", longitude: "" });
  const [table, setTable] = useState("");
  const [isGateway, setGateway] = useState(kind.is_gateway);
  const [usesBroker, setUsesBroker] = useState(false);
  const [broker, setBroker] = useState("");
  const [topic, setTopic] = useState("");
  const hasPosition = !isGateway && !kind.sends_position;
  const site = isGateway || table ? undefined : sites.find((it) => isSameName(it.site_name || it.site_id, title));

  function chooseKind(name: string) {
    const kind = kinds.find((kind) => kind.name === name)!;
    setKind(kind);
    setGateway(kind.is_gateway);
    setUsesBroker(false);
  }
  async function add() {
    if (site && names.includes(site.site_id)) {
      throw new Error(`${title.trim()} has a device already. Choose another name, or remove that device first.`);
    }
    if (site?.site_status === "retired" && !status) {
      throw new Error("This site is retired. Choose a status to put it back in service.");
    }
    const name = site?.site_id ?? identifierFor(title, "sensor", [...names, ...sites.map((it) => it.site_id)]);
    const body = JSON.stringify({
      kind: kind.name,
      gateway: isGateway,
      table: table.trim() || undefined,
      ...(!isGateway && { site_name: title.trim(), status: status || undefined }),
      ...(hasPosition && position.latitude && { position: `${position.latitude},${position.longitude}` }),
      ...(usesBroker && { broker: broker.trim(), topic: topic.trim() || undefined }),
    });
    const reply = await postJson<Added>(`devices/${encodeURIComponent(name)}`, { body });
    onAdd({ ...reply, name, title: title.trim() });
    return `Added ${title.trim()}.`;
  }
  const statuses = [
    ["", site ? "As before" : "Outdoor, unless it reports “indoors”"] as const,
    ...rules.statuses.filter((it) => it.is_in_service).map(statusOption),
  ];
  return (
    <ActionDialog
      title="Add a sensor"
      action="Add"
      kind="primary"
      disabled={!known.data && !known.error}
      onSubmit={add}
      onClose={onClose}
    >
      {known.error && <FormError error={known.error} />}
      <div class="fields">
        <Select
          label="Kind"
          value={kind.name}
          options={kinds.map((it) => [it.name, it.title] as const)}
          onChange={chooseKind}
        />
        <Input
          label="Name"
          value={title}
          onChange={setTitle}
          required
          pattern=".*\S.*"
          maxLength={100}
          placeholder="Such as Elm Street"
        />
      </div>
      {site && <p class="hint">A site has this name. The new device continues its readings.</p>}
      {!isGateway && <Select label="Status" value={status} options={statuses} onChange={setStatus} />}
      <p class="hint">
        {site?.listing === "listed" && status !== "private"
          ? "This site is public, and so are the new readings."
          : "Nothing of it is public until you accept it."}
      </p>
      {hasPosition && <PositionField value={position} sites={sites} isRequired={false} onChange={setPosition} />}
      {kind.sends_position && <p class="hint">This sensor sends its own position.</p>}
      {isGateway && <p class="hint">Its sensors appear in the list, where you can name and place them.</p>}
      {kind.topic && (
        <Checkbox label="It sends to an MQTT broker of ours" checked={usesBroker} onChange={setUsesBroker} />
      )}
      {usesBroker && (
        <>
          <Input
            label="Address of the broker"
            value={broker}
            onChange={setBroker}
            required
            placeholder="mqtt://user:password@host"
          />
          <Input label="Topic" value={topic} onChange={setTopic} required={!isGateway} placeholder={kind.topic} />
        </>
      )}
      <More>
        <Checkbox label="A gateway, whose messages name many sites" checked={isGateway} onChange={setGateway} />
        <Input label="Table (optional)" value={table} onChange={setTable} />
      </More>
    </ActionDialog>
  );
}

/** Shows the settings of a new device, and waits for its first reading. */
export function Setup({ added, device }: { added: Added; device?: Device }) {
  const refusal = refusalOf(device);
  return (
    <Card title={`Settings for ${added.title}`} note="They are shown only now">
      <div class="body">
        <pre>{added.settings}</pre>
        {added.credential && <CopyField label="Its secret address or token" value={added.credential} />}
        <More label="Technical notes, if no reading arrives">
          <pre>{added.notes.join("\n\n")}</pre>
        </More>
        {refusal ? (
          <Notice tone="bad">Refused: {refusal}</Notice>
        ) : device?.last_write ? (
          <Notice tone="good">
            Received a reading. <a href={href("sensors", { table: device.table, device: device.name })}>Show it</a>
          </Notice>
        ) : (
          <Notice tone="idle">Waiting for the first reading…</Notice>
        )}
      </div>
    </Card>
  );
}
