// Publishes a network, edits the settings of its page, and stops publishing it.

import { useState } from "preact/hooks";
import { getJson, request } from "../../api/http";
import { useRequest } from "../../lib/hooks";
import { ActionDialog } from "../../ui/ActionDialog";
import { Badge, Card, Notice, Pending } from "../../ui/content";
import { Button, Checkbox, Segmented, Select } from "../../ui/controls";
import { FormError, Input, More, useSubmit } from "../../ui/form";
import { accept, isWaiting, siteLabel, type Site } from "../sensors/sites";
import { Preview, type PageSettings } from "./Preview";

const OPENSTREETMAP = {
  tile_url: "https://tile.openstreetmap.org/{z}/{x}/{y}.png",
  attribution: "© OpenStreetMap contributors",
};
const GRIDS_M = [0, 100, 250, 500, 1000, 2000];

type Stored = { is_published: boolean; settings: PageSettings };

interface PageEditorProps {
  table: string;
  sites: Site[];
  index: string;
  /** Whether `sites` have arrived. */
  isLoaded: boolean;
  onAccept: () => void;
}

export function PageEditor({ table, sites, index, isLoaded, onAccept }: PageEditorProps) {
  // The first publication accepts the sites that it has named.
  const first = sites.filter((site) => !site.has_list && isWaiting(site));
  const path = `publish/${encodeURIComponent(table)}`;
  const initial = useRequest(path, (signal) => getJson<Stored>(path, signal));
  const [saved, setSaved] = useState<Stored>();
  // Only the changes are sent, so that they do not undo those of another person.
  const [changes, setChanges] = useState<Partial<PageSettings>>({});
  const [isRemoving, setRemoving] = useState(false);
  async function reload(message: string) {
    setSaved(await getJson<Stored>(path));
    setChanges({});
    return message;
  }
  const { submit, isBusy, error } = useSubmit(async () => {
    const body = JSON.stringify({ ...changes, embedders: changes.embedders?.filter(Boolean).map(withScheme) });
    await request("POST", path, { body });
    if (first.length > 0) {
      await accept(table, first);
      onAccept();
    }
    return reload("Saved the public page.");
  });
  async function unpublish() {
    await request("DELETE", path);
    return reload("The page is no longer published.");
  }
  const stored = saved ?? initial.data;
  if (!stored) return <Pending request={initial} what="the settings of the page" />;
  const isPublished = stored.is_published;
  const settings = { ...stored.settings, ...changes };
  const address = `/public/${encodeURIComponent(table)}`;
  const state = <Badge tone={isPublished ? "good" : "idle"} label={isPublished ? "Published" : "Not published"} />;
  return (
    <div class="page publish">
      <Card title="Public page" actions={state}>
        <form class="body scroll" onSubmit={submit}>
          {isPublished && (
            <a href={address} target="_blank">
              {location.origin + address}
            </a>
          )}
          <Fields {...{ settings, sites }} set={(change) => setChanges((changes) => ({ ...changes, ...change }))} />
          <p class="hint">
            {isPublished && "Saving keeps the links to the page and its sensors. "}
            {first.length > 0
              ? `These sites will be public: ${first.map(siteLabel).join(", ")}.`
              : "Only accepted outdoor sites are shown."}
          </p>
          {error && <FormError error={error} />}
          <div class="row">
            <Button kind="primary" disabled={isBusy || (isPublished ? Object.keys(changes).length === 0 : !isLoaded)}>
              {isPublished ? "Save" : "Publish"}
            </Button>
            {isPublished && (
              <Button kind="danger" onClick={() => setRemoving(true)}>
                Unpublish
              </Button>
            )}
          </div>
        </form>
      </Card>
      <Preview key={sites.filter((site) => site.is_public).length} {...{ table, settings, index }} />
      {isRemoving && (
        <ActionDialog
          title="Unpublish the page?"
          action="Unpublish"
          kind="danger"
          onSubmit={unpublish}
          onClose={() => setRemoving(false)}
        >
          <p>This removes the public page with its settings. Links to its sites will not work again.</p>
        </ActionDialog>
      )}
    </div>
  );
}

interface FieldsProps {
  settings: PageSettings;
  sites: Site[];
  set: (change: Partial<PageSettings>) => void;
}

function Fields({ settings, sites, set }: FieldsProps) {
  const { title, text, map, grid_m, shows_names, embedders } = settings;
  const grids = [...new Set([...GRIDS_M, grid_m])].sort((a, b) => a - b);
  return (
    <>
      <Input label="Title" value={title} onChange={(title) => set({ title })} required />
      <div class="field wrapping background">
        <span>Map</span>
        <Segmented
          label="Map"
          value={map ? "Streets" : "Plain"}
          options={["Streets", "Plain"]}
          onChange={(choice) => set({ map: choice === "Streets" ? (map ?? OPENSTREETMAP) : null })}
        />
        <span>Streets help visitors to find their home, but the map's provider sees their IP addresses.</span>
      </div>
      <Input
        label="Text, such as who runs the sensors"
        rows={3}
        value={text ?? ""}
        onChange={(text) => set({ text: text || null })}
      />
      <div class="fields">
        <Select
          label="Positions"
          value={String(grid_m)}
          options={grids.map((size) => [String(size), size ? `Rounded to ${size} m` : "Exact"] as const)}
          onChange={(size) => set({ grid_m: Number(size) })}
        />
      </div>
      {grid_m === 0 && <Notice tone="warn">Exact positions show the homes of the people who host sensors.</Notice>}
      <Checkbox
        label="Show the names of the sites"
        checked={shows_names}
        onChange={(shows_names) => set({ shows_names })}
      />
      <PublicNames {...{ settings, sites, set }} />
      <More>
        <Input
          label="Websites that may embed the map, one on each line, or * for all"
          rows={2}
          value={embedders.join("\n")}
          onChange={(lines) => set({ embedders: lines.split(/\s/) })}
          placeholder="example.org"
        />
        {map && (
          <>
            <Input
              label="Address of the street map"
              value={map.tile_url}
              onChange={(tile_url) => set({ map: { ...map, tile_url } })}
              required
            />
            <Input
              label="Credit for the street map"
              value={map.attribution ?? ""}
              onChange={(attribution) => set({ map: { ...map, attribution } })}
            />
          </>
        )}
      </More>
    </>
  );
}

function PublicNames({ settings, sites, set }: FieldsProps) {
  const names = new Map(Object.entries(settings.site_names));
  const listed = sites.filter((site) => site.is_public || isWaiting(site) || names.has(site.site_id));
  const [chosen, setChosen] = useState<string>();
  const id = chosen ?? listed[0]?.site_id;
  if (id === undefined) return null;
  function rename(name: string) {
    if (name) names.set(id!, name);
    else names.delete(id!);
    set({ site_names: Object.fromEntries(names) });
  }
  return (
    <More label="Public names of single sites">
      <div class="fields">
        <Select
          label="Site"
          value={id}
          options={listed.map((site) => [site.site_id, siteLabel(site)] as const)}
          onChange={setChosen}
        />
        <Input label="Name for visitors" value={names.get(id) ?? ""} onChange={rename} />
      </div>
      <p class="hint">Visitors see such a name even if the others are hidden.</p>
    </More>
  );
}

function withScheme(website: string): string {
  return website === "*" || website.includes("://") ? website : `https://${website}`;
}
