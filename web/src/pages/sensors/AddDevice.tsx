// Asks for the settings that apply to one kind of device, and adds the device.

import { useState } from "preact/hooks";
import { rules } from "../../api/rules";
import { identifierFor, isSameName } from "../../lib/names";
import { ActionDialog } from "../../ui/ActionDialog";
import { Checkbox, Select } from "../../ui/controls";
import { Input, More } from "../../ui/form";
import { PositionField } from "./PositionField";
import { statusOption, type Site } from "./sites";

export interface Kind {
  name: string;
  title: string;
  /** The default topic filter, if the kind can publish to a broker. */
  topic: string | null;
  is_gateway: boolean;
  sends_position: boolean;
}

interface AddDeviceProps {
  kinds: Kind[];
  /** The names of the existing devices. */
  names: string[];
  sites: Site[];
  onAdd: (name: string, title: string, device: object) => Promise<void>;
  onClose: () => void;
}

export function AddDevice({ kinds, names, sites, onAdd, onClose }: AddDeviceProps) {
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
    await onAdd(name, title.trim(), {
      kind: kind.name,
      gateway: isGateway,
      table: table.trim() || undefined,
      ...(!isGateway && { site_name: title.trim(), status: status || undefined }),
      ...(hasPosition && position.latitude && { position: `${position.latitude},${position.longitude}` }),
      ...(usesBroker && { broker: broker.trim(), topic: topic.trim() || undefined }),
    });
    return `Added ${title.trim()}.`;
  }
  const statuses = [
    ["", site ? "As before" : "Outdoor, unless it reports “indoors”"] as const,
    ...rules.statuses.filter((it) => it.is_in_service).map(statusOption),
  ];
  return (
    <ActionDialog title="Add a device" action="Add" kind="primary" onSubmit={add} onClose={onClose}>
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
          : "Nothing of it is public until you accept the site, under Sites or Publish."}
      </p>
      {hasPosition && <PositionField value={position} sites={sites} isRequired={false} onChange={setPosition} />}
      {kind.sends_position && <p class="hint">This sensor sends its own position.</p>}
      {isGateway && <p class="hint">Its sensors appear under Sites, where you can name and place them.</p>}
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
