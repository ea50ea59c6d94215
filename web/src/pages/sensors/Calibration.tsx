// Chooses a reference and a period with which to compare a sensor.

import { ChartScatter } from "lucide-preact";
import { read, versionOf } from "../../api/networks";
import { timeZone } from "../../api/timeZone";
import type { Network } from "../../api/types";
import { count } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { route, setParams } from "../../lib/router";
import { DAY_MS, dateTime, wallClock } from "../../lib/time";
import { Empty, Pending } from "../../ui/content";
import { Select } from "../../ui/controls";
import { Comparison, StoredCalibrations } from "./Comparison";
import type { Candidate, Choice, Pairs, Stored } from "./pairs";
import { siteLabel, type Site } from "./sites";

interface CalibrationProps {
  network: Network;
  networks: Network[];
  site: Site;
  parameter: string;
  /** The most days to compare at once, unless all fit. */
  daysMax: number | null;
}

export function Calibration({ network, networks, site, parameter, daysMax }: CalibrationProps) {
  const { params } = route.value;
  const table = network.name;
  const to = validDay(params.to);
  const { site_id } = site;
  const lastSeen_ms = Date.parse(site.last_seen ?? "");
  const lastDay = Math.min(
    to ? Date.parse(to) : Infinity,
    wallClock(Math.min(lastSeen_ms, Date.now()), timeZone.value),
  );
  const usualFrom = daysMax ? dateTime(lastDay - (daysMax - 1) * DAY_MS).slice(0, 10) : "";

  const version = versionOf(network);
  const stored = useRequest(
    `${site_id} ${parameter}`,
    async (signal) => (await read<Stored[]>("calibrations", table, { site_id, parameter }, signal)).reverse(),
    version,
  );
  const names = networks.flatMap(({ name, added }) => [name, ...added]);
  const chosen = { reference_table: params.reference_table, reference_site: params.reference };
  const known = [chosen, ...(stored.data ?? [])].find(({ reference_table }) => names.includes(reference_table ?? ""));
  const monitors = networks.find(({ name, may_have_monitors }) => name !== table && may_have_monitors);
  const referenceTable = known?.reference_table ?? monitors?.name ?? table;
  const choice: Choice = {
    site_id,
    parameter,
    from: validDay(params.from) || usualFrom,
    to,
    tz: timeZone.value,
    reference_table: referenceTable,
    reference_site: known?.reference_site ?? undefined,
  };
  const key = stored.data ? JSON.stringify(choice) : null;
  const pairs = useRequest(key, (signal) => read<Pairs>("comparison", table, choice, signal), version);
  const candidates = pairs.data?.candidates ?? [];
  const reference = pairs.data?.reference_site;

  let content;
  const requests = [stored, pairs];
  const pending = requests.find(({ error }) => error) ?? requests.find(({ data }) => data === undefined);
  if (pending) {
    content = <Pending request={pending} what="the sensor and its reference" />;
  } else if (!pairs.data?.hours.length) {
    content = (
      <Empty icon={ChartScatter} title="The site has no usable hour">
        Choose another period.
      </Empty>
    );
  } else if (!reference) {
    content = (
      <Empty icon={ChartScatter} title="Choose a reference">
        It can be any site that measured {parameter} in this period, in any table with air-quality views.
      </Empty>
    );
  } else {
    content = <Comparison {...{ table, choice }} pairs={pairs.data} />;
  }
  const noReference = { reference_table: undefined, reference: undefined };
  const day = (label: string, name: string, value: string) => (
    <label class="field">
      <span>{label}</span>
      <input
        type="date"
        max="9999-12-31"
        defaultValue={value}
        onChange={(event) => setParams({ [name]: event.currentTarget.value || undefined })}
      />
    </label>
  );
  return (
    <>
      <section class="card body" aria-label="Comparison">
        <div class="fields">
          <Select
            label="Parameter"
            value={parameter}
            options={site.parameters}
            onChange={(parameter) => setParams({ parameter, ...noReference })}
          />
          <Select
            label="Reference table"
            value={referenceTable}
            options={names}
            onChange={(name) => setParams({ reference_table: name, reference: undefined })}
          />
          <Select
            label="Reference"
            value={reference ?? ""}
            options={[...(reference ? [] : [["", "None"] as const]), ...candidates.map(referenceOption)]}
            onChange={(id) => setParams({ reference_table: referenceTable, reference: id })}
          />
          {day("First day", "from", validDay(params.from))}
          {day("Last day", "to", choice.to)}
        </div>
        {daysMax && (
          <p class="hint">
            Comparing from {choice.from}. The node has memory for about {count(daysMax, "day")} of this site at a time.
          </p>
        )}
      </section>
      {content}
      {stored.data && <StoredCalibrations rows={stored.data} />}
    </>
  );
}

function referenceOption(site: Candidate) {
  const distance = site.distance_km === null ? "" : `, ${site.distance_km.toFixed(1)} km`;
  return [site.site_id, siteLabel(site) + distance] as const;
}

/** Returns a day such as `2024-06-01`, or an empty string. A year that is still being typed starts with 0. */
function validDay(text = ""): string {
  return /^[12]\d{3}-\d\d-\d\d$/.test(text) && !Number.isNaN(Date.parse(text)) ? text : "";
}
