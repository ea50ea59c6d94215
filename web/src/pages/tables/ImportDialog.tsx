// Previews the schema that the node infers from a file, and then imports the file.

import { Upload } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { snapshot } from "../../api/cluster";
import { ApiError, postJson } from "../../api/http";
import type { UploadReport } from "../../api/types";
import { bytes, capitalize, count } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { setParams } from "../../lib/router";
import { Badge, Card, Failure, Loading, Notice, Scroll } from "../../ui/content";
import { Button, Checkbox, Select } from "../../ui/controls";
import { report } from "../../ui/toast";

/** The node's limit. */
const FILE_BYTES_MAX = 2 ** 30;
const REJECTS_SHOWN_MAX = 5;
const TYPES = ["BOOLEAN", "BIGINT", "DOUBLE", "VARCHAR", "DATE", "TIMESTAMP"];

/** The parameters of an upload. Empty values are inferred. */
interface Options {
  table: string;
  time: string;
  time_format: string;
  time_zone: string;
  key: string;
  null: string;
  sheet: string;
  preset: string;
  replace: boolean;
  skip_invalid: boolean;
  types: Record<string, string>;
}

export function ImportDialog({ file, onClose }: { file: File; onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => dialog.current!.showModal(), []);
  const [options, setOptions] = useState<Options>({
    table: tableName(file.name),
    time: "",
    time_format: "",
    time_zone: "",
    key: "",
    null: "",
    sheet: "",
    preset: "",
    replace: false,
    skip_invalid: false,
    types: {},
  });
  const [write, setWrite] = useState<{ isBusy?: boolean; error?: Error }>({});
  const preview = useRequest(JSON.stringify(options), (signal) => upload(file, options, true, signal));
  const exists = snapshot.value!.tables.some((table) => table.name === options.table);

  function change(changes: Partial<Options>) {
    setOptions({ ...options, ...changes });
    setWrite({});
  }
  async function commit() {
    setWrite({ isBusy: true });
    try {
      const { table, rows_accepted } = await upload(file, options, false);
      void report(async () => `Imported ${count(rows_accepted, "row")} into ${table}.`);
      if (dialog.current) setParams({ table });
      onClose();
    } catch (error) {
      setWrite({ error: error as Error });
    }
  }
  const textField = (
    name: "table" | "time" | "time_format" | "time_zone" | "key" | "null" | "sheet",
    label: string,
    placeholder?: string,
  ) => (
    <label class="field">
      <span>{label}</span>
      {/* Each change uploads the file for a new preview, so it takes effect when the field is left. */}
      <input
        defaultValue={options[name]}
        placeholder={placeholder}
        spellcheck={false}
        onChange={(event) => change({ [name]: event.currentTarget.value.trim() })}
      />
    </label>
  );
  const error = write.error ?? preview.error;
  // A click that leaves a field starts a new preview, and must not be lost. The node validates the file again.
  const isInvalid = preview.error !== undefined || (!!preview.data?.rows_rejected && !options.skip_invalid);
  return (
    <dialog
      ref={dialog}
      aria-label={`Import ${file.name}`}
      onClose={onClose}
      onCancel={(event) => write.isBusy && event.preventDefault()}
    >
      <Card title={`Import ${file.name}`} note={bytes(file.size)}>
        <Scroll label="Options and preview" class="body">
          <fieldset class="stack" disabled={write.isBusy}>
            <div class="fields">
              {textField("table", "Table")}
              {textField("time", "Time column", preview.data?.time ?? "Inferred")}
              {textField("time_format", "Time format", "Such as %m/%d/%Y %H:%M")}
              {textField("time_zone", "Time zone of local times", "UTC")}
              {textField("key", "Key columns", preview.data?.key.join() || "None")}
              {textField("null", "Mark for missing values", "Such as -999")}
              {/\.xls.?$/i.test(file.name) && textField("sheet", "Sheet", "The largest")}
            </div>
            <div class="row">
              <Checkbox
                label="Skip invalid rows"
                checked={options.skip_invalid}
                onChange={(skip_invalid) => change({ skip_invalid })}
              />
              {(preview.data?.layout || preview.error || options.preset) && (
                <Checkbox
                  label="Keep the file's own columns"
                  checked={options.preset === "none"}
                  onChange={(isKept) => change({ preset: isKept ? "none" : "" })}
                />
              )}
              {(exists || options.replace) && (
                <Checkbox
                  label="Replace the existing rows instead of appending"
                  checked={options.replace}
                  onChange={(replace) => change({ replace })}
                />
              )}
            </div>
            {error && <Failure title="Cannot import the file" error={error} />}
            {preview.error && Object.keys(options.types).length > 0 && (
              <Button onClick={() => change({ types: {} })}>Use the inferred types</Button>
            )}
            {preview.data && <InvalidRows report={preview.data} areSkipped={options.skip_invalid} />}
            {preview.data && (
              <Preview
                report={preview.data}
                exists={exists}
                onType={(column, type) => change({ types: { ...options.types, [column]: type } })}
              />
            )}
            {!preview.data && !preview.error && <Loading label="Reading the file…" />}
          </fieldset>
        </Scroll>
        <footer>
          <span class="note">{write.isBusy ? "Writing…" : "Nothing is written until you import."}</span>
          <div class="actions">
            <Button disabled={write.isBusy} onClick={() => dialog.current!.close()}>
              Cancel
            </Button>
            <Button icon={Upload} kind="primary" disabled={isInvalid || write.isBusy} onClick={commit}>
              {!exists ? "Import" : options.replace ? "Replace" : "Append"}
            </Button>
          </div>
        </footer>
      </Card>
    </dialog>
  );
}

function InvalidRows({ report, areSkipped }: { report: UploadReport; areSkipped: boolean }) {
  if (report.rows_rejected === 0) return null;
  const rows = count(report.rows_rejected, "invalid row");
  const examples = report.rejects
    .slice(0, REJECTS_SHOWN_MAX)
    .map(({ line, column, reason }) => `line ${line}${column ? `, ${column}` : ""}: ${reason}`);
  return (
    <Notice tone={areSkipped ? "warn" : "bad"}>
      {areSkipped ? `${rows} will be skipped.` : `The file has ${rows}. Correct the file, or skip invalid rows.`}
      <pre>{examples.join("\n")}</pre>
    </Notice>
  );
}

function Preview(props: { report: UploadReport; exists: boolean; onType: (column: string, type: string) => void }) {
  const { layout, assumptions, formats, rows_accepted, granularity, columns, notes } = props.report;
  return (
    <div class="section">
      <h3>
        Inferred schema
        <span class="note">
          {[layout, ...formats, count(rows_accepted, "row"), granularity && `one partition per ${granularity}`]
            .filter(Boolean)
            .join(" · ")}
        </span>
      </h3>
      {[...assumptions, ...notes].map((note) => (
        <Notice key={note} tone={note.startsWith("Warning") ? "warn" : "info"}>
          {capitalize(note)}
        </Notice>
      ))}
      <table class="table preview">
        <thead>
          <tr>
            <th>Column</th>
            <th>Type</th>
            <th>Role</th>
          </tr>
        </thead>
        <tbody>
          {columns.map(({ name, type, role, is_added }) => (
            <tr key={name}>
              <th scope="row">
                <code>{name}</code> {props.exists && is_added && <Badge tone="info" label="New" />}
              </th>
              <td>
                {layout ? (
                  type
                ) : (
                  <Select
                    label={`Type of ${name}`}
                    isLabelHidden
                    value={type}
                    options={[...new Set([...TYPES, type])]}
                    onChange={(type) => props.onType(name, type)}
                  />
                )}
              </td>
              <td>{role}</td>
            </tr>
          ))}
        </tbody>
      </table>
    </div>
  );
}

async function upload(file: File, { table, types, ...options }: Options, dry_run: boolean, signal?: AbortSignal) {
  if (file.size > FILE_BYTES_MAX) {
    throw new ApiError(
      `The file has ${bytes(file.size)}, but the limit is ${bytes(FILE_BYTES_MAX)}. Use overlay import.`,
    );
  }
  if (!table) throw new ApiError("Enter the name of a table.");
  const type = Object.entries(types).map((entry) => entry.join("="));
  const params = { ...options, type, dry_run, file_name: file.name };
  return postJson<UploadReport>(`tables/${encodeURIComponent(table)}`, { params, body: file, signal });
}

/** Derives a valid table name from a file name. */
function tableName(fileName: string): string {
  const stem = fileName.toLowerCase().split(".")[0]!;
  return stem.replace(/[^a-z0-9]+/g, "_").replace(/^[^a-z]+|_$/g, "") || "imported";
}
