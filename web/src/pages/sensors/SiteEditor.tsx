// Corrects the name, position or status of a site, or changes them from a given time.

import { useState } from "preact/hooks";
import { change } from "../../api/networks";
import { rules } from "../../api/rules";
import { timeZone } from "../../api/timeZone";
import { fromWallClock } from "../../lib/time";
import { ActionDialog } from "../../ui/ActionDialog";
import { Segmented, Select } from "../../ui/controls";
import { Input } from "../../ui/form";
import { PositionField } from "./PositionField";
import { siteLabel, statusOf, statusOption, type Site } from "./sites";

/** An absent field keeps its value. */
interface Edit {
  name?: string;
  position?: [latitude: number, longitude: number];
  status?: string;
  /** The start of a move. A correction has none. */
  from?: string;
}

const KINDS = [
  ["correction", "Correction"],
  ["move", "Move or change at a date"],
] as const;

type Texts = Record<"name" | "latitude" | "longitude" | "status" | "from", string>;

export function SiteEditor(props: {
  table: string;
  site: Site;
  sites: Site[];
  onSave: () => void;
  onClose: () => void;
}) {
  const { table, site } = props;
  const [kind, setKind] = useState<"correction" | "move">("correction");
  const [texts, setTexts] = useState<Texts>({
    name: site.site_name ?? "",
    latitude: String(site.latitude ?? ""),
    longitude: String(site.longitude ?? ""),
    status: statusOf(site),
    from: "",
  });
  const set = (field: keyof Texts, text: string) => setTexts((texts) => ({ ...texts, [field]: text }));

  async function save() {
    const edit = changes(site, texts);
    if (kind === "move") {
      edit.from = new Date(fromWallClock(Date.parse(`${texts.from}Z`), timeZone.value)).toISOString();
    }
    await change("edit-site", table, { site_id: site.site_id, ...edit });
    props.onSave();
    return `Saved ${siteLabel({ ...site, site_name: edit.name ?? site.site_name })}.`;
  }
  const input = (field: keyof Texts, label: string, attributes: object) => (
    <Input label={label} value={texts[field]} onChange={(text) => set(field, text)} {...attributes} />
  );
  return (
    <ActionDialog
      title={`Edit ${siteLabel(site)}`}
      action="Save"
      kind="primary"
      onSubmit={save}
      onClose={props.onClose}
    >
      {input("name", "Name", { required: Boolean(site.site_name) })}
      {/* An edit can replace a position, but cannot remove it. */}
      <PositionField
        value={texts}
        sites={props.sites}
        isRequired={site.latitude !== null}
        onChange={(position) => setTexts((texts) => ({ ...texts, ...position }))}
      />
      <Select
        label="Status"
        value={texts.status}
        options={rules.statuses.map(statusOption)}
        onChange={(status) => set("status", status)}
      />
      <div>
        <Segmented label="Kind of edit" value={kind} options={KINDS} onChange={setKind} />
      </div>
      {kind === "move" &&
        input("from", `From, in ${timeZone.value}`, {
          type: "datetime-local",
          max: "9999-12-31T23:59",
          required: true,
        })}
      <p class="hint">
        {kind === "move"
          ? "Earlier readings keep the name, position and status that they have."
          : "A correction also applies to past readings, back to the site's last dated change."}
      </p>
    </ActionDialog>
  );
}

/** Returns only the fields that differ, so that the others still follow the readings or the table of sites. */
function changes(site: Site, texts: Texts): Edit {
  const edit: Edit = {};
  const name = texts.name.trim();
  if (name !== "" && name !== site.site_name?.trim()) edit.name = name;
  if (texts.status !== statusOf(site)) edit.status = texts.status;
  const latitude = Number(texts.latitude);
  const longitude = Number(texts.longitude);
  if (texts.latitude !== "" && (latitude !== site.latitude || longitude !== site.longitude)) {
    edit.position = [latitude, longitude];
  }
  if (Object.keys(edit).length === 0) throw new Error("Nothing has changed. Edit the name, position or status.");
  return edit;
}
