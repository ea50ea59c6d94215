// Downloads the report of a month or a year.

import { Download } from "lucide-preact";
import { useState } from "preact/hooks";
import { read } from "../../api/networks";
import { saveFile } from "../../lib/files";
import { Card } from "../../ui/content";
import { Button, Checkbox, Select } from "../../ui/controls";
import { FormError, Input, useSubmit } from "../../ui/form";
import type { Site } from "../sensors/sites";

/** A reading from a clock that was never set would otherwise add every month since 1970. */
const MONTHS_MAX = 360;

export function ReportForm({ table, sites }: { table: string; sites: Site[] }) {
  const [period, setPeriod] = useState("");
  const [parameter, setParameter] = useState("");
  const [title, setTitle] = useState("Air quality report");
  const [hasNames, setHasNames] = useState(false);
  const measured = [...new Set(sites.flatMap((site) => site.parameters))].sort();
  const months = monthsOf(sites);
  const years = [...new Set(months.map(([month]) => month.slice(0, 4)))];
  const yearOptions = years.map((year): [string, string] => [year, `The year ${year}`]);
  const isYear = years.includes(period);
  const { submit, isBusy, error } = useSubmit(async () => {
    const subject = isYear ? { year: period } : { month: period };
    const options = { ...subject, parameter, title, sites: hasNames ? "named" : "numbered" };
    const report = await read<{ month?: string; html: string }>("report", table, options);
    const name = `${table}-${report.month ?? period}.html`;
    saveFile(name, new Blob([report.html], { type: "text/html" }));
    return `Downloaded ${name}.`;
  });
  return (
    <Card title="Monthly or yearly report" class="report-form">
      <form class="body" onSubmit={submit}>
        <p class="hint">One file to send by e-mail, or to print as a PDF.</p>
        <Input label="Title" value={title} onChange={setTitle} required maxLength={200} />
        <div class="fields">
          <Select
            label="Period"
            value={period}
            options={[["", "Latest complete month"], ...yearOptions, ...months]}
            onChange={setPeriod}
          />
          <Select
            label="Parameter"
            value={parameter}
            options={[["", "All pollutants"], ...measured.map((name): [string, string] => [name, name])]}
            onChange={setParameter}
          />
        </div>
        <Checkbox label="Show the names of the sites" checked={hasNames} onChange={setHasNames} />
        {error && <FormError error={error} />}
        <div>
          <Button icon={Download} kind="primary" disabled={isBusy}>
            {isBusy ? "Writing the report…" : "Download the report"}
          </Button>
        </div>
      </form>
    </Card>
  );
}

/** Returns the months from the last reading back to the first. */
function monthsOf(sites: Site[]): [string, string][] {
  const times = sites.flatMap((site) => [site.first_utc ?? [], site.last_seen ?? []].flat()).sort();
  const months: [string, string][] = [];
  if (times.length === 0) return months;
  const first = new Date(times[0]!.slice(0, 7));
  const month = new Date(times.at(-1)!.slice(0, 7));
  while (month >= first && months.length < MONTHS_MAX) {
    const label = month.toLocaleString("en", { month: "long", year: "numeric", timeZone: "UTC" });
    months.push([month.toISOString().slice(0, 7), label]);
    month.setUTCMonth(month.getUTCMonth() - 1);
  }
  return months;
}
