// Offers the steps that follow an import: declaring the columns of a table, and publishing it.

import { Globe, Wind } from "lucide-preact";
import { useState } from "preact/hooks";
import { isOperator, mayWrite, postJson, request } from "../../api/http";
import { rules } from "../../api/rules";
import type { TableDescription } from "../../api/types";
import { useRequest } from "../../lib/hooks";
import { ActionDialog } from "../../ui/ActionDialog";
import { Failure, Loading } from "../../ui/content";
import { Button, Checkbox } from "../../ui/controls";

const OPENSTREETMAP = {
  tile_url: "https://tile.openstreetmap.org/{z}/{x}/{y}.png",
  attribution: "© OpenStreetMap contributors",
};

interface StepProps {
  table: TableDescription;
  onChange: () => void;
}

interface DialogProps extends StepProps {
  onClose: () => void;
}

/** Shows the button of the next step that a table can take. */
export function NextStep({ table, hasViews, onChange }: StepProps & { hasViews: boolean }) {
  const [opened, setOpened] = useState<"declare" | "publish" | "unpublish">();
  if (table.type !== "table" || !table.time) return null;
  const dialog = { table, onChange, onClose: () => setOpened(undefined) };
  return (
    <>
      {!hasViews && (
        <Button icon={Wind} disabled={!mayWrite.value} onClick={() => setOpened("declare")}>
          Declare
        </Button>
      )}
      {table.public_index && (
        <a class="button" href={`/public/${encodeURIComponent(table.name)}`}>
          Public page
        </a>
      )}
      {hasViews && (
        <Button
          icon={Globe}
          disabled={!isOperator.value}
          onClick={() => setOpened(table.public_index ? "unpublish" : "publish")}
        >
          {table.public_index ? "Unpublish" : "Publish"}
        </Button>
      )}
      {opened === "declare" && <DeclareDialog {...dialog} />}
      {opened === "publish" && <PublishDialog {...dialog} />}
      {opened === "unpublish" && <UnpublishDialog {...dialog} />}
    </>
  );
}

function DeclareDialog({ table, onChange, onClose }: DialogProps) {
  const path = `declare/${encodeURIComponent(table.name)}`;
  const { data, error } = useRequest(path, (signal) =>
    postJson<{ command: string }>(path, { params: { dry_run: true }, signal }),
  );
  async function declare() {
    await request("POST", path);
    onChange();
    return `${table.name} now has the air-quality views.`;
  }
  return (
    <ActionDialog title={`Declare ${table.name}?`} action="Declare" kind="primary" onSubmit={declare} onClose={onClose}>
      {!data && !error && <Loading label="Reading the columns…" />}
      {error && <Failure title="Cannot suggest a declaration" error={error} />}
      {data && (
        <>
          <p>This adds views with checked hourly and daily values and the AQI. It has the effect of:</p>
          <p>
            <code>{data.command}</code>
          </p>
          <p class="hint">Check the parameters and units. To change one, edit the command and run it instead.</p>
        </>
      )}
    </ActionDialog>
  );
}

function PublishDialog({ table, onChange, onClose }: DialogProps) {
  const [title, setTitle] = useState("Air quality");
  const [showsNames, setShowsNames] = useState(false);
  const [showsStreets, setShowsStreets] = useState(false);
  async function publish() {
    const body = JSON.stringify({ title, shows_names: showsNames, map: showsStreets ? OPENSTREETMAP : null });
    await request("POST", `publish/${encodeURIComponent(table.name)}`, { body });
    onChange();
    return `Published ${table.name}.`;
  }
  return (
    <ActionDialog title={`Publish ${table.name}?`} action="Publish" kind="primary" onSubmit={publish} onClose={onClose}>
      <label class="field">
        <span>Title</span>
        <input value={title} required onInput={(event) => setTitle(event.currentTarget.value)} />
      </label>
      <Checkbox label="Show the names of the sites" checked={showsNames} onChange={setShowsNames} />
      <Checkbox
        label="Show streets (OpenStreetMap then sees each visitor's IP address)"
        checked={showsStreets}
        onChange={setShowsStreets}
      />
      <p class="hint">
        Anyone who can reach this node will see the pollutants and the US AQI of the outdoor sites, at positions on a{" "}
        {rules.grid_m} m grid. <code>overlay publish</code> has more options.
      </p>
    </ActionDialog>
  );
}

function UnpublishDialog({ table, onChange, onClose }: DialogProps) {
  async function unpublish() {
    await request("DELETE", `publish/${encodeURIComponent(table.name)}`);
    onChange();
    return `${table.name} is no longer published.`;
  }
  const title = `Unpublish ${table.name}?`;
  return (
    <ActionDialog title={title} action="Unpublish" kind="danger" onSubmit={unpublish} onClose={onClose}>
      <p>This removes the public page with its settings. Links to its sites will not work again.</p>
    </ActionDialog>
  );
}
