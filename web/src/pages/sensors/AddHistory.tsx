// Imports files as the past of one sensor, whose site and privacy their readings take.

import { useState } from "preact/hooks";
import { timeZone } from "../../api/timeZone";
import { reloadTables, upload } from "../../api/tables";
import type { Network } from "../../api/types";
import { count } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { ActionDialog } from "../../ui/ActionDialog";
import { Loading, Notice } from "../../ui/content";
import { Checkbox } from "../../ui/controls";
import { FormError } from "../../ui/form";
import type { SiteProps } from "./sensors";
import { loadSites, siteLabel, type Site } from "./sites";

export function AddHistory({ network, site, onChange, onClose }: SiteProps & { onClose: () => void }) {
  const [files, setFiles] = useState<File[]>([]);
  const [skip_invalid, setSkipsInvalid] = useState(false);
  const key = files.map(({ name, size, lastModified }) => [name, size, lastModified]).join();
  const { data: previews, error } = useRequest(key || null, async (signal) => {
    const sites = await loadSites(network.name, signal);
    const others = sites.filter(({ site_id }) => site_id !== site.site_id);
    const previews = [];
    for (const file of files) previews.push(await preview(network, site.site_id, others, file, signal));
    return previews;
  });
  const invalid = previews?.reduce((total, { rejected }) => total + rejected, 0) ?? 0;
  async function add() {
    try {
      for (const { file, options } of previews!) await upload(network.name, file, { ...options, skip_invalid });
    } finally {
      reloadTables();
      onChange();
    }
    return `Added ${count(files.length, "file")} to ${siteLabel(site)}.`;
  }
  return (
    <ActionDialog
      title={`Add history to ${siteLabel(site)}`}
      action="Add"
      kind="primary"
      disabled={!previews || (invalid > 0 && !skip_invalid)}
      onSubmit={add}
      onClose={onClose}
    >
      <label class="field wrapping">
        <span>Files of this sensor, such as PurpleAir's downloads or those of its SD card</span>
        <input type="file" multiple onChange={(event) => setFiles([...(event.currentTarget.files ?? [])])} />
      </label>
      {error ? <FormError error={error} /> : key && !previews && <Loading label="Reading the files…" />}
      {previews?.map(({ file, summary, unknown }) => (
        <Notice key={file.name} tone={unknown.length > 0 ? "warn" : "good"}>
          {file.name}: {summary}
        </Notice>
      ))}
      {invalid > 0 && (
        <Checkbox label={`Skip ${count(invalid, "invalid row")}`} checked={skip_invalid} onChange={setSkipsInvalid} />
      )}
      <p class="hint">{describePrivacy(site)}</p>
    </ActionDialog>
  );
}

function describePrivacy({ is_public, listing, first_utc }: Site): string {
  if (is_public) return "This sensor is public, so its history will be too.";
  if (listing === "listed") return "This sensor has been public, so its history may be too.";
  if (listing === "waiting" && !first_utc) {
    return "This sensor has no readings yet. If the files are from a public archive, it becomes public.";
  }
  return "This sensor is not public, and neither is its history.";
}

/** Reads a file without storing it, and returns the options that give its rows to a site. */
async function preview(
  { name, site_column }: Network,
  site_id: string,
  others: Site[],
  file: File,
  signal: AbortSignal,
) {
  const report = await upload(name, file, { dry_run: true, skip_invalid: true }, signal);
  const column = report.layout ? "site_id" : site_column;
  const refusal = (whose: string) =>
    new Error(`${file.name} has the readings of ${whose}. Import it under Engine, Tables.`);
  if (column && report.varying_columns.includes(column)) throw refusal("several sensors");
  // A publisher has IDs of its own, which are replaced. The rows of another site must not take this one's privacy.
  const named = report.first_rows[0]?.[report.columns.findIndex(({ name }) => name === column)];
  if (named && named !== site_id && (!report.layout || others.some((other) => other.site_id === named))) {
    throw refusal(`the sensor ${named}`);
  }
  if (!column && others.length > 0) throw refusal("a table that cannot name a sensor");
  const options = {
    constant: column && named !== site_id ? `${column}=${site_id}` : undefined,
    // A publisher's layout defines its own times.
    time_zone: report.layout ? undefined : timeZone.value,
  };
  let summary = count(report.rows_accepted, "reading");
  if (!report.layout) summary += `; times without an offset are in ${timeZone.value}`;
  const unknown = report.layout ? [] : report.columns.filter(({ is_added }) => is_added).map(({ name }) => name);
  if (unknown.length > 0) summary += `; the map will not show the new columns ${unknown.join(", ")}`;
  return { file, options, summary, unknown, rejected: report.rows_rejected };
}
