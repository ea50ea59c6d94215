// Shows the last hour and the last week of a sensor, beside its neighbours.

import { ChartLine } from "lucide-preact";
import { useMemo } from "preact/hooks";
import { rules } from "../../api/rules";
import { timeZone } from "../../api/timeZone";
import { number } from "../../lib/format";
import type { Loaded } from "../../lib/hooks";
import { href, setParams } from "../../lib/router";
import { theme } from "../../lib/theme";
import { describeStatus, span, unitSymbol } from "../../map/readings";
import { Chart } from "../../ui/Chart";
import { Card, Empty, Pending } from "../../ui/content";
import { Select } from "../../ui/controls";
import { timeOption } from "./charts";
import type { SiteProps, Week } from "./sensors";

export function Readings({ network, site, parameter, week }: SiteProps & { parameter: string; week: Loaded<Week> }) {
  const hours = week.data?.hours ?? [];
  // The hour in progress has too few readings for a value.
  const last = hours.at(-1)?.status === "incomplete" ? (hours.at(-2) ?? hours.at(-1)) : hours.at(-1);
  const unit = unitSymbol(last?.unit ?? "", rules.unit_symbols);
  const option = useMemo(
    () =>
      timeOption(hours, unit, timeZone.value, [
        ["This sensor", "blue", "solid", ({ value }) => value],
        ["Neighbours", "grey", "dashed", ({ neighbours }) => neighbours],
        ["Not counted", "orange", "dotted", ({ raw, value }) => (value === null ? raw : null)],
      ]),
    [week.data, theme.value, timeZone.value],
  );
  const place = { table: network.name, site: site.site_id };
  const choice = site.parameters.length > 1 && (
    <Select
      label="Parameter"
      isLabelHidden
      value={parameter}
      options={site.parameters}
      onChange={(parameter) => setParams({ parameter })}
    />
  );
  return (
    <Card
      title="Readings"
      note={choice ? "Hourly means" : parameter && `Hourly means of ${parameter}`}
      actions={choice}
    >
      {!week.data ? (
        <Pending request={week} what="the readings" />
      ) : !last ? (
        <Empty icon={ChartLine} title="No hourly readings" />
      ) : (
        <div class="body sensor-readings">
          <p class="row">
            <strong>{last.value === null ? describeStatus(last.status) : `${number(last.value)} ${unit}`}</strong>
            <span class="note">
              {last.neighbours !== null && `Neighbours ${number(last.neighbours)} · `}
              {span(Date.now() - last.utc_s * 1000)} ago
            </span>
          </p>
          <Chart label={`${parameter} of the sensor and its neighbours in its last week`} option={option} />
        </div>
      )}
      {parameter && (
        <footer>
          <a class="button" href={href("air", { ...place, show: parameter })}>
            Show on the map
          </a>
          <a class="button" href={href("sensors", { ...place, tab: "calibration", parameter })}>
            Calibrate
          </a>
        </footer>
      )}
    </Card>
  );
}
