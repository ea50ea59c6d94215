// Lists and searches the sites of a table, and opens the editor.

import { Pencil, Search, Wrench } from "lucide-preact";
import { useState } from "preact/hooks";
import { mayAnnotate } from "../../api/http";
import { localTime } from "../../api/timeZone";
import { capitalize, count } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { Badge, Card, Empty, Pending, ScrollTable } from "../../ui/content";
import { Button, OperatorHint } from "../../ui/controls";
import { RepairDialog } from "./RepairDialog";
import { SiteEditor } from "./SiteEditor";
import { isWaiting, loadSites, mapLink, siteLabel, statusOf, type Site } from "./sites";
import { Waiting } from "./Waiting";

/** Only this many rows are drawn, so that typing stays fast. The search covers all sites. */
const LISTED_MAX = 200;
const HEADINGS = ["Site", "Status", "Latitude, longitude", "Parameters", "Last seen"];

export function SiteTable({ table }: { table: string }) {
  const [edits, setEdits] = useState(0);
  const request = useRequest(table, (signal) => loadSites(table, signal), edits);
  const [search, setSearch] = useState("");
  const [editing, setEditing] = useState<Site>();
  const [repaired, setRepaired] = useState<Site>();

  const wanted = search.trim().toLowerCase();
  const matches = request.data?.filter((site) =>
    `${siteLabel(site)} ${site.site_id} ${statusOf(site)} ${site.listing}`.toLowerCase().includes(wanted),
  );
  const shown = matches && matches.length > LISTED_MAX ? `first ${LISTED_MAX} of ` : "";
  const input = (
    <input
      type="search"
      aria-label="Find a site"
      placeholder="Name, ID or status"
      value={search}
      onInput={(event) => setSearch(event.currentTarget.value)}
    />
  );
  const loss = matches?.some((site) => site.is_partial) ? "; may be incomplete, because readings are lost" : "";
  const note = matches && shown + count(matches.length, "site") + loss;
  return (
    <Card title="Sites" note={note} actions={input} class="grow site-table">
      <Waiting table={table} sites={request.data ?? []} onAccept={() => setEdits(edits + 1)} />
      {!matches ? (
        <Pending request={request} what="the sites" />
      ) : matches.length === 0 ? (
        <Empty icon={Search} title={wanted ? "No site matches" : "The table has no sites yet"} />
      ) : (
        <ScrollTable label="List of sites" names={mayAnnotate.value ? ["Edit", ...HEADINGS] : HEADINGS}>
          {matches.slice(0, LISTED_MAX).map((site) => (
            <tr key={site.site_id}>
              {mayAnnotate.value && (
                <td class="edit">
                  <Button
                    icon={Pencil}
                    kind="quiet"
                    label={`Edit ${siteLabel(site)}`}
                    onClick={() => setEditing(site)}
                  />
                  <Button
                    icon={Wrench}
                    kind="quiet"
                    label={`Note a repair of ${siteLabel(site)}`}
                    onClick={() => setRepaired(site)}
                  />
                </td>
              )}
              <th scope="row">
                <a href={mapLink(table, site.site_id)}>{siteLabel(site)}</a>
              </th>
              <td>
                <Badge tone={site.is_public ? "good" : "idle"} label={capitalize(statusOf(site))} />
                {site.has_list && isWaiting(site) && " waiting"}
              </td>
              <td>{site.latitude === null ? "None" : `${site.latitude}°, ${site.longitude}°`}</td>
              <td>{site.parameters.join(", ")}</td>
              <td>{localTime(Date.parse(site.last_seen ?? ""))}</td>
            </tr>
          ))}
        </ScrollTable>
      )}
      {!mayAnnotate.value && (
        <footer>
          <OperatorHint action="edit sites" />
        </footer>
      )}
      {repaired && <RepairDialog table={table} site={repaired} onClose={() => setRepaired(undefined)} />}
      {editing && (
        <SiteEditor
          table={table}
          site={editing}
          sites={request.data ?? []}
          onSave={() => setEdits(edits + 1)}
          onClose={() => setEditing(undefined)}
        />
      )}
    </Card>
  );
}
