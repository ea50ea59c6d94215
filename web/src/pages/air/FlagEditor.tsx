// Lists the flags of a site, removes them, and has the form for a new one.

import { Flag, Trash2 } from "lucide-preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { mayAnnotate } from "../../api/http";
import { capitalize } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { dateTime, fromWallClock, wallClock } from "../../lib/time";
import { Button, Checkbox, OperatorHint, Select } from "../../ui/controls";
import { FormError } from "../../ui/form";
import { report } from "../../ui/toast";
import { loadChannels, type Selection, type Site } from "./data";
import { addRule, removeRule, type Range, type Rule } from "./flags";
import { stretchAt } from "./stretch";

interface FlagEditorProps {
  selection: Selection;
  site: Site;
  rules: Rule[];
  /** The range in the form, if that is open. */
  draft: Range | undefined;
  onDraft: (draft: Range | undefined) => void;
  onStart: () => void;
}

export function FlagEditor({ selection, site, rules, draft, onDraft, onStart }: FlagEditorProps) {
  const { source, timeZone } = selection;
  const hint = useRef<HTMLDivElement>(null);
  // The control that had the keyboard focus disappears.
  const restoreFocus = () => requestAnimationFrame(() => hint.current?.querySelector("button")?.focus());
  if (!source.network) return null;
  const remove = (rule: Rule) =>
    report(async () => {
      await removeRule(source.table, rule);
      restoreFocus();
      return `Removed the flag ${describeRange(rule, timeZone)}.`;
    });
  return (
    <>
      {!mayAnnotate.value ? (
        <OperatorHint action="flag readings" />
      ) : draft ? (
        <FlagForm
          {...{ selection, site, draft, onDraft }}
          onClose={() => {
            onDraft(undefined);
            restoreFocus();
          }}
        />
      ) : (
        <div ref={hint} class="flag-hint">
          <span class="hint">Drag over bad readings to flag them.</span>
          <Button icon={Flag} onClick={onStart}>
            Flag…
          </Button>
        </div>
      )}
      {rules.length > 0 && (
        <ul class="flags" aria-label="Flags">
          {rules.map((rule, index) => (
            <li key={index}>
              <span>
                {capitalize(describeRange(rule, timeZone))}
                <span class="note">
                  {[
                    `${rule.action === "confirm" ? "Confirmed" : "Flagged"} ${rule.parameter || "for all parameters"}`,
                    rule.channel && `only ${rule.channel}`,
                    rule.reason,
                  ]
                    .filter(Boolean)
                    .join(" · ")}
                </span>
              </span>
              {mayAnnotate.value && (
                <Button
                  icon={Trash2}
                  kind="quiet"
                  label={`Remove the flag ${describeRange(rule, timeZone)}`}
                  onClick={() => remove(rule)}
                />
              )}
            </li>
          ))}
        </ul>
      )}
    </>
  );
}

type FlagFormProps = Pick<FlagEditorProps, "selection" | "site" | "onDraft"> & { draft: Range; onClose: () => void };

function FlagForm({ selection, site, draft, onDraft, onClose }: FlagFormProps) {
  const { source, parameter, timeZone } = selection;
  const [reason, setReason] = useState("");
  const [isForAll, setForAll] = useState(false);
  const [isConfirming, setConfirming] = useState(false);
  const [channel, setChannel] = useState("");
  const stretch = stretchAt(site, draft.from_ms, timeZone);
  const channels = useRequest("channels", (signal) => loadChannels(selection, site, stretch, signal)).data ?? [];
  const [isSaving, setSaving] = useState(false);
  const [error, setError] = useState<Error>();
  const form = useRef<HTMLFormElement>(null);
  useLayoutEffect(() => form.current!.querySelector("input")!.focus(), []);

  async function save(event: Event) {
    event.preventDefault();
    if (draft.from_ms >= draft.to_ms) return setError(new Error("“Until” must be later than “From”."));
    const rule = {
      ...draft,
      site_id: site.key,
      parameter: isForAll ? null : parameter.name,
      channel: isConfirming ? null : channel || null,
      action: isConfirming ? "confirm" : null,
      reason: reason.trim() || null,
    };
    setSaving(true);
    await addRule(source.table, rule).then(onClose, setError);
    setSaving(false);
  }
  const timeField = (label: string, name: keyof Range, unlimited: number) => (
    <label class="field time">
      <span>{label}</span>
      <input
        type="datetime-local"
        value={isFinite(draft[name]) ? dateTime(wallClock(draft[name], timeZone)).replace(" ", "T") : ""}
        max="9999-12-31T23:59"
        onInput={({ currentTarget: { valueAsNumber: wallMs } }) =>
          onDraft({ ...draft, [name]: Number.isNaN(wallMs) ? unlimited : fromWallClock(wallMs, timeZone) })
        }
      />
    </label>
  );
  return (
    <form
      ref={form}
      class="flag-form"
      aria-label="New flag"
      onSubmit={save}
      onKeyDown={(event) => event.key === "Escape" && onClose()}
    >
      {timeField("From", "from_ms", -Infinity)}
      {timeField("Until just before", "to_ms", Infinity)}
      <p class="hint">Times are in {timeZone}. An empty field is no limit.</p>
      {channels.length > 0 && !isConfirming && (
        <Select label="Channel" value={channel} options={[["", "All"], ...channels]} onChange={setChannel} />
      )}
      <label class="field">
        <span>Reason</span>
        <input value={reason} onInput={(event) => setReason(event.currentTarget.value)} />
      </label>
      <Checkbox label="Confirm despite the neighbours" checked={isConfirming} onChange={setConfirming} />
      {error && <FormError error={error} />}
      <div class="row">
        <Checkbox label="All parameters" checked={isForAll} onChange={setForAll} />
        <div class="actions">
          <Button onClick={onClose}>Cancel</Button>
          <Button kind="primary" disabled={isSaving}>
            {isConfirming ? "Confirm readings" : "Flag readings"}
          </Button>
        </div>
      </div>
    </form>
  );
}

function describeRange({ from_ms, to_ms }: Range, timeZone: string): string {
  const limit = (word: string, ms: number) => (isFinite(ms) ? [`${word} ${dateTime(wallClock(ms, timeZone))}`] : []);
  return [...limit("from", from_ms), ...limit("until", to_ms)].join(" ") || "at all times";
}
