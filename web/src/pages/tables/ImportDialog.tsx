// Previews the columns and the first rows that the node reads from a file, and then imports the file.

import { SlidersHorizontal, Upload } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { snapshot } from "../../api/cluster";
import { ApiError } from "../../api/http";
import { upload } from "../../api/tables";
import type { UploadNote, UploadReport } from "../../api/types";
import { bytes, capitalize, count } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { href, setParams } from "../../lib/router";
import { Badge, Card, Failure, Loading, Notice, Scroll } from "../../ui/content";
import { Button, Checkbox, Select } from "../../ui/controls";
import { report } from "../../ui/toast";

const REJECTS_SHOWN_MAX = 5;
const TYPES = ["BOOLEAN", "BIGINT", "DOUBLE", "VARCHAR", "DATE", "TIMESTAMP"];

/** The text parameters of an upload, each with its label and placeholder. Messages call `time_zone` `--time-zone`, so a field has that name too once they do. */
const FIELDS = {
  table: ["Table", ""],
  time: ["Time column", "Inferred"],
  time_format: ["Time format", "Such as %m/%d/%Y %H:%M"],
  time_zone: ["Time zone", "UTC"],
  key: ["Key columns", "None"],
  null: ["Missing values", "Such as -999; gust=999.9"],
  file_column: ["Column from the file name", "Such as sensor=unit(\\d+)"],
  constant: ["Constant columns", "Such as sensor=roof; height=2"],
  preset: ["Publisher's layout", "Recognised; or a name, or none"],
  stamp: ["Times of intervals", "start or end"],
  granularity: ["Partition by", "hour, day, month or year"],
  delimiter: ["Delimiter", "Detected"],
  encoding: ["Encoding", "Detected"],
  skip_lines: ["Lines to skip", "Detected"],
  unit_lines: ["Lines of units", "Detected"],
  records: ["List in a JSON object", "The largest"],
  sheet: ["Sheet of a workbook", "The largest"],
} as const;
type FieldName = keyof typeof FIELDS;
/** The other fields are folded away until a note names them, or the file cannot be read. */
const USUAL_FIELDS: FieldName[] = ["table", "time_zone"];

/** The parameters of an upload. Empty values are inferred. */
interface Options extends Partial<Record<FieldName, string>> {
  pad_rows?: true;
  replace?: boolean;
  skip_invalid?: boolean;
  types: Record<string, string>;
}

export function ImportDialog({ file, onImport, onClose }: { file: File; onImport: () => void; onClose: () => void }) {
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => {
    dialog.current!.showModal();
    dialog.current!.querySelector("input")!.focus();
  }, []);
  const [options, setOptions] = useState<Options>({ table: tableName(file.name), types: {} });
  const [showsAll, setShowsAll] = useState(false);
  const [write, setWrite] = useState<{ isBusy?: boolean; error?: Error }>({});
  const preview = useRequest(JSON.stringify(options), (signal) => send(file, options, true, signal));
  const exists = snapshot.value!.tables.some((table) => table.name === options.table);

  function change(changes: Partial<Options>) {
    setOptions({ ...options, ...changes });
    setWrite({});
  }
  async function commit() {
    setWrite({ isBusy: true });
    try {
      const { table, rows_accepted } = await send(file, options, false);
      void report(async () => `Imported ${count(rows_accepted, "row")} into ${table}.`);
      if (dialog.current) setParams({ table, tab: undefined });
      onImport();
      onClose();
    } catch (error) {
      setWrite({ error: error as Error });
    }
  }
  const error = write.error ?? preview.error;
  const isUnreadable = !!preview.error && !!options.table;
  useEffect(() => {
    if (isUnreadable) setShowsAll(true);
  }, [isUnreadable]);
  // A field must not disappear under the pointer while the next preview is loading.
  const advised = useRef(new Set<string>()).current;
  for (const name of preview.data?.note_details.flatMap((note) => note.options) ?? []) advised.add(name);
  const isShown = (name: FieldName) => showsAll || USUAL_FIELDS.includes(name) || advised.has(name) || !!options[name];
  const inferred: Partial<Record<FieldName, string | null>> = {
    time: preview.data?.time,
    key: preview.data?.key.join(),
  };
  const textField = (name: FieldName) => (
    <label key={name} class="field">
      <span>
        {FIELDS[name][0]} {(showsAll || advised.has(name)) && <code>--{name.replace("_", "-")}</code>}
      </span>
      <TextInput
        value={options[name] ?? ""}
        placeholder={inferred[name] || FIELDS[name][1]}
        onChange={(value) => change({ [name]: value })}
      />
    </label>
  );
  // A click that leaves a field starts a new preview, and must not be lost. The node validates the file again.
  const isInvalid = preview.error !== undefined || (!!preview.data?.rows_rejected && !options.skip_invalid);
  return (
    <dialog
      ref={dialog}
      class="import"
      aria-label={`Import ${file.name}`}
      onClose={onClose}
      onCancel={(event) => write.isBusy && event.preventDefault()}
    >
      <Card title={`Import ${file.name}`} note={bytes(file.size)}>
        <Scroll label="Options and preview" class="body">
          <fieldset class="stack" disabled={write.isBusy}>
            <div class="fields">{(Object.keys(FIELDS) as FieldName[]).filter(isShown).map(textField)}</div>
            <div class="row import-switches">
              <Button icon={SlidersHorizontal} onClick={() => setShowsAll(!showsAll)}>
                {showsAll ? "Fewer options" : "More options"}
              </Button>
              <Checkbox
                label="Skip invalid rows"
                checked={!!options.skip_invalid}
                onChange={(skip_invalid) => change({ skip_invalid })}
              />
              {(showsAll || options.pad_rows) && (
                <Checkbox
                  label="Pad short rows with NULL"
                  checked={!!options.pad_rows}
                  onChange={(isPadded) => change({ pad_rows: isPadded || undefined })}
                />
              )}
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
                  checked={!!options.replace}
                  onChange={(replace) => change({ replace })}
                />
              )}
            </div>
            {preview.data?.layout && (
              <p class="hint">
                If this is the past of one of your <a href={href("sensors")}>sensors</a>, add it on that sensor's page.
              </p>
            )}
            {error && <Failure title="Cannot import the file" error={error} />}
            {preview.error && Object.keys(options.types).length > 0 && (
              <Button onClick={() => change({ types: {} })}>Use the inferred types</Button>
            )}
            {preview.data && <InvalidRows report={preview.data} areSkipped={!!options.skip_invalid} />}
            {preview.data && <Preview report={preview.data} exists={exists} options={options} onChange={change} />}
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

/** Each change uploads the file for a new preview, so it takes effect when the field is left. */
function TextInput(props: { value: string; placeholder: string; onChange: (value: string) => void }) {
  const input = useRef<HTMLInputElement>(null);
  useEffect(() => void (input.current!.value = props.value), [props.value]);
  return (
    <input
      ref={input}
      placeholder={props.placeholder}
      spellcheck={false}
      onChange={({ currentTarget: { value } }) => props.onChange(value.trim())}
    />
  );
}

interface PreviewProps {
  report: UploadReport;
  exists: boolean;
  options: Options;
  onChange: (changes: Partial<Options>) => void;
}

function Preview({ report, exists, options, onChange }: PreviewProps) {
  const { layout, assumptions, formats, rows_accepted, granularity, columns, first_rows, notes } = report;
  // Only `notes` have the advice to replace the table.
  const details = report.note_details.map((note, index) => (exists ? { ...note, text: notes[index]! } : note));
  const needsAttention = (note: UploadNote) => note.is_warning || note.value !== null;
  const others = [...assumptions, ...details.filter((note) => !needsAttention(note)).map(({ text }) => text)];
  return (
    <div class="section">
      {exists && !options.replace && report.key.length === 0 && (
        <Notice tone="warn">
          The table {options.table} exists and has no key, so rows that it already has will be added a second time. To
          correct an earlier import, replace its rows.
        </Notice>
      )}
      {details.filter(needsAttention).map((note) => {
        const changes = advisedChanges(note, options);
        return (
          <Notice key={note.text} tone="warn">
            {capitalize(note.text)} {changes && <Button onClick={() => onChange(changes)}>Apply</Button>}
          </Notice>
        );
      })}
      <h3>
        First rows
        <span class="note">
          {[layout, ...formats, count(rows_accepted, "row"), granularity && `one partition per ${granularity}`]
            .filter(Boolean)
            .join(" · ")}
        </span>
      </h3>
      <Scroll label="First rows">
        <table class="table preview">
          <thead>
            <tr>
              {columns.map(({ name, role, is_added }) => (
                <th key={name} scope="col">
                  <code>{name}</code> {role} {exists && is_added && <Badge tone="info" label="New" />}
                </th>
              ))}
            </tr>
            <tr>
              {columns.map(({ name, type }) => (
                <td key={name} class="note">
                  {layout ? (
                    type
                  ) : (
                    <Select
                      label={`Type of ${name}`}
                      isLabelHidden
                      value={type}
                      options={[...new Set([...TYPES, type])]}
                      onChange={(type) => onChange({ types: { ...options.types, [name]: type } })}
                    />
                  )}
                </td>
              ))}
            </tr>
          </thead>
          <tbody>
            {first_rows.map((row, index) => (
              <tr key={index}>
                {row.map((text, column) => (
                  <td key={column}>{text ?? <i>NULL</i>}</td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </Scroll>
      <h3>Skipped lines and values</h3>
      <ul class="assumptions note">
        {report.preview.map((line, index) => (
          <li key={index}>{line}</li>
        ))}
      </ul>
      {others.length > 0 && <h3>Assumptions</h3>}
      <ul class="assumptions note">
        {others.map((note) => (
          <li key={note}>{capitalize(note)}</li>
        ))}
      </ul>
    </div>
  );
}

/** Returns the options that a note advises, if it has a value. */
function advisedChanges({ options: [name], value }: UploadNote, options: Options): Partial<Options> | undefined {
  if (value === null) return undefined;
  if (name === "time") return { time: value };
  // The field separates its values by semicolons.
  if (name === "null") return { null: options.null ? `${options.null}; ${value}` : value };
  if (name !== "type") return undefined;
  const separator = value.lastIndexOf("=");
  return { types: { ...options.types, [value.slice(0, separator)]: value.slice(separator + 1) } };
}

async function send(file: File, { table, types, ...options }: Options, dry_run: boolean, signal?: AbortSignal) {
  if (!table) throw new ApiError("Enter the name of a table.");
  const type = Object.entries(types).map((entry) => entry.join("="));
  const params = {
    ...options,
    null: options.null?.split(";").map((mark) => mark.trim()),
    constant: options.constant?.split(";").map((pair) => pair.trim()),
    type,
    dry_run,
  };
  return upload(table, file, params, signal);
}

/** Derives a valid table name from a file name. */
function tableName(fileName: string): string {
  const stem = fileName.toLowerCase().split(".")[0]!;
  return stem.replace(/[^a-z0-9]+/g, "_").replace(/^[^a-z]+|_$/g, "") || "imported";
}
