// Shows how a calibration does in its test, and applies it.

import { useState } from "preact/hooks";
import { postJson } from "../../api/http";
import { localTime } from "../../api/timeZone";
import { count, number, sentence } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { ActionDialog } from "../../ui/ActionDialog";
import { Loading, Notice } from "../../ui/content";
import { Checkbox } from "../../ui/controls";
import { FormError } from "../../ui/form";
import type { Choice } from "./pairs";

/** A site in the response of the route `calibrate`. */
interface Outcome {
  evaluations: { interval: string; period: string; values: string; pairs: number; rmse: number }[];
  warnings: string[];
  refusal: string | null;
  applied_from_utc: string | null;
}

export function CalibrateDialog(props: { table: string; choice: Choice; unit: string; onClose: () => void }) {
  const { table, choice, unit, onClose } = props;
  const [usesHumidity, setUsesHumidity] = useState(false);
  const [coversPast, setCoversPast] = useState(true);
  async function calibrate(options: object, signal?: AbortSignal): Promise<Outcome> {
    const body = JSON.stringify({
      sites: [choice.site_id],
      parameter: choice.parameter,
      reference: `${choice.reference_table}:${choice.reference_site}`,
      from: choice.from || undefined,
      to: choice.to || undefined,
      uses_humidity: usesHumidity,
      ...options,
    });
    const path = `calibrate/${encodeURIComponent(table)}`;
    return (await postJson<{ sites: Outcome[] }>(path, { params: { tz: choice.tz }, body, signal })).sites[0]!;
  }
  const { data: test, error } = useRequest(String(usesHumidity), (signal) => calibrate({}, signal));
  async function apply() {
    const { refusal, applied_from_utc } = await calibrate({ is_applied: true, apply_from: coversPast ? null : "now" });
    if (refusal) throw new Error(refusal);
    return `The calibration applies from ${localTime(Date.parse(applied_from_utc!))}.`;
  }
  const [raw, inForce, corrected] = ["raw", "in_force", "corrected"].map((values) =>
    test?.evaluations.find((it) => it.interval === "hour" && it.period === "test" && it.values === values),
  );
  return (
    <ActionDialog
      title="Apply a calibration"
      action="Apply"
      kind="primary"
      disabled={!test || test.refusal !== null}
      onSubmit={apply}
      onClose={onClose}
    >
      {error ? <FormError error={error} /> : !test && <Loading label="Testing the calibration…" />}
      {raw && corrected && (
        <p>
          In a test of {count(raw.pairs, "hour")}, the sensor typically differed from the reference by{" "}
          {number(raw.rmse)} {unit} as measured,{inForce && ` by ${number(inForce.rmse)} ${unit} as shown at present,`}{" "}
          and by{" "}
          <strong>
            {number(corrected.rmse)} {unit}
          </strong>{" "}
          with this calibration.
        </p>
      )}
      {test?.refusal && <Notice tone="bad">It cannot be applied: {test.refusal}.</Notice>}
      {test?.warnings.map((warning) => (
        <Notice key={warning} tone="warn">
          {sentence(warning)}
        </Notice>
      ))}
      <Checkbox label="Also correct for humidity" checked={usesHumidity} onChange={setUsesHumidity} />
      <Checkbox
        label="Also apply it to the past, from the first compared hour"
        checked={coversPast}
        onChange={setCoversPast}
      />
    </ActionDialog>
  );
}
