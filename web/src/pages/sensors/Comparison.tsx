// Shows how a sensor agrees with a reference, and its calibrations.

import { ChartScatter } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { mayAnnotate } from "../../api/http";
import { rules } from "../../api/rules";
import { localTime, timeZone } from "../../api/timeZone";
import { count, number } from "../../lib/format";
import { theme } from "../../lib/theme";
import { unitSymbol } from "../../map/readings";
import { Chart } from "../../ui/Chart";
import { Badge, Card, Empty, ScrollTable } from "../../ui/content";
import { Button } from "../../ui/controls";
import { CalibrateDialog } from "./CalibrateDialog";
import { scatterOption, timeOption } from "./charts";
import type { Choice, Line, Pairs, Stored } from "./pairs";

interface ComparisonProps {
  table: string;
  choice: Choice;
  pairs: Pairs;
}

export function Comparison({ table, choice, pairs }: ComparisonProps) {
  const unit = unitSymbol(pairs.unit, rules.unit_symbols);
  const [isApplying, setApplying] = useState(false);
  const options = useMemo(
    () => ({
      scatter: scatterOption(pairs, unit),
      time: timeOption(pairs.hours, unit, timeZone.value, [
        ["Raw", "blue", "dotted", ({ raw }) => raw],
        ["Reference", "text", "solid", ({ reference }) => reference],
        ["Corrected", "orange", "dashed", ({ corrected }) => corrected],
      ]),
    }),
    [pairs, theme.value, timeZone.value],
  );
  if (!pairs.raw) {
    return (
      <Empty icon={ChartScatter} title="No hour has a usable value at both sites">
        Choose another reference or period.
      </Empty>
    );
  }
  const limit = pairs.is_truncated && `latest ${count(pairs.hours.length, "hour")}`;
  return (
    <div class="calibration-charts">
      <Card title="Hourly pairs" note={limit}>
        <div class="square">
          <Chart label="Scatter chart of the reference against the sensor's raw values" option={options.scatter} />
        </div>
      </Card>
      <div class="stack">
        <Card title="Time series" note={[timeZone.value, limit].filter(Boolean).join(", ")} class="grow">
          <div class="body">
            <Chart label="Raw, corrected and reference values over time" option={options.time} />
          </div>
        </Card>
        <Card title="Agreement with the reference">
          <Agreements pairs={pairs} unit={unit} />
        </Card>
      </div>
      <Card
        title="Store a calibration"
        class="store"
        actions={
          mayAnnotate.value && (
            <Button kind="primary" onClick={() => setApplying(true)}>
              Test and apply
            </Button>
          )
        }
      >
        <div class="body">
          {pairs.fit && <p>Least squares: reference = {formula(pairs.fit)}</p>}
          <p class="hint">
            This line is fitted to all hours but gross outliers. A calibration is fitted to the first half and tested on
            the second. You see the result before you apply it.
          </p>
        </div>
      </Card>
      {isApplying && (
        <CalibrateDialog
          {...{ table, unit }}
          choice={{ ...choice, reference_site: pairs.reference_site! }}
          onClose={() => setApplying(false)}
        />
      )}
    </div>
  );
}

function Agreements({ pairs, unit }: { pairs: Pairs; unit: string }) {
  const rows = Object.entries({ Raw: pairs.raw, Corrected: pairs.corrected, "Least squares": pairs.fitted });
  return (
    <ScrollTable label="Figures" names={["Values"]} numeric={["Hours", "R²", unit ? `RMSE, ${unit}` : "RMSE"]}>
      {rows.map(([label, figures]) => (
        <tr key={label}>
          <th scope="row">{label}</th>
          <td class="numeric">{number(figures?.pairs ?? 0)}</td>
          <td class="numeric">{number(round(figures?.r2 ?? NaN))}</td>
          <td class="numeric">{number(round(figures?.rmse ?? NaN))}</td>
        </tr>
      ))}
    </ScrollTable>
  );
}

export function StoredCalibrations({ rows }: { rows: Stored[] }) {
  const models: Record<string, string> = { epa: "EPA's correction for PurpleAir", none: "No correction" };
  return (
    <Card title="Stored calibrations" note={rows.length === 0 ? "none" : "the first that covers an hour applies"}>
      {rows.length > 0 && (
        <ScrollTable
          label="List of calibrations"
          names={["From", "Until", "Sites", "Value", "Fitted raw range", "Reference", "Test", "Note"]}
        >
          {rows.map((row, index) => (
            <tr key={index}>
              <td>{localTime(Date.parse(row.from_utc ?? ""), "No limit")}</td>
              <td>{localTime(Date.parse(row.to_utc ?? ""), "No limit")}</td>
              <td>{row.site_id === null ? (row.make ?? "All") : "This site"}</td>
              <td>{row.model === "linear" ? formula(row) : (models[row.model] ?? row.model)}</td>
              <td>{row.raw_max === null ? "–" : `${number(row.raw_min ?? NaN)} to ${number(row.raw_max)}`}</td>
              <td>{[row.reference_table, row.reference_site].filter(Boolean).join(":")}</td>
              <td>{testResult(row)}</td>
              <td>{row.note}</td>
            </tr>
          ))}
        </ScrollTable>
      )}
    </Card>
  );
}

function testResult(row: Stored) {
  if (row.worse_at.length > 0) return <Badge tone="bad" label="Now worse than none" />;
  return row.error_high === null ? "Error unknown" : "Has a 90% interval";
}

/** Hides the rounding errors of a sum, which `number` would show as three significant digits. */
function round(value: number): number {
  return Math.round(value * 1e5) / 1e5 + 0;
}

function formula(model: Line): string {
  const term = (factor: number, name: string) => ` ${factor < 0 ? "−" : "+"} ${number(Math.abs(factor))} × ${name}`;
  const humidity = model.humidity_slope ? term(model.humidity_slope, "humidity") : "";
  return number(round(model.intercept)) + term(model.slope, "raw") + humidity;
}
