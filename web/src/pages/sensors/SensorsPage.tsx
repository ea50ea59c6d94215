// The Sensors page: chooses a network, and shows its health, sites or calibration; or the devices.

import { RadioTower } from "lucide-preact";
import { useRef } from "preact/hooks";
import { networksOf } from "../../api/networks";
import { useTables } from "../../api/tables";
import { useSitesTimeZone } from "../../api/timeZone";
import type { TableDescription } from "../../api/types";
import { href, replaceHash, route, setParams } from "../../lib/router";
import { Empty, Pending } from "../../ui/content";
import { Segmented, Select } from "../../ui/controls";
import { TimeZoneSelect } from "../../ui/TimeZoneSelect";
import { Calibration } from "./Calibration";
import { Devices } from "./Devices";
import { Health } from "./Health";
import "./sensors.css";
import { SiteTable } from "./SiteTable";

const TABS = [
  ["health", "Health"],
  ["sites", "Sites"],
  ["calibration", "Calibration"],
  ["devices", "Devices"],
] as const;

export function SensorsPage() {
  const request = useTables();
  // The tables are loaded again after each write, and a failure of that must not close the editor.
  const last = useRef(request.data);
  const tables = (last.current = request.data ?? last.current);
  return tables ? <Tabs tables={tables} /> : <Pending request={request} what="the tables" />;
}

function Tabs({ tables }: { tables: TableDescription[] }) {
  const { params } = route.value;
  const networks = networksOf(tables);
  const network =
    tables.find(({ name }) => name === params.table)?.network ??
    networks.find(({ has_sensors }) => has_sensors) ??
    networks[0];
  const tab = TABS.find(([name]) => name === params.tab)?.[0] ?? "health";
  const hasTimeZone = useSitesTimeZone(network?.name ?? "");
  return (
    <>
      <section class="card sensors-settings" aria-label="Settings">
        <div class="row">
          <Segmented
            label="Tab"
            value={tab}
            options={TABS}
            onChange={(tab) => setParams({ table: network?.name, tab })}
          />
          {network && networks.length > 1 && tab !== "devices" && (
            <Select
              label="Table"
              value={network.name}
              options={networks.map(({ name }) => name)}
              onChange={(table) => replaceHash("sensors", href("sensors", { table, tab }))}
            />
          )}
          <TimeZoneSelect />
        </div>
      </section>
      {tab === "devices" && <Devices networks={networks} />}
      {tab !== "devices" && !network && (
        <div class="card grow">
          <Empty icon={RadioTower} title="No table has air-quality views">
            <p>
              <a href={href("sensors", { tab: "devices" })}>Add a device</a>, or{" "}
              <a href={href("tables")}>import and declare a file of readings</a>.
            </p>
          </Empty>
        </div>
      )}
      {network && hasTimeZone && tab === "health" && <Health key={network.name} table={network.name} />}
      {network && hasTimeZone && tab === "sites" && <SiteTable key={network.name} table={network.name} />}
      {network && hasTimeZone && tab === "calibration" && <Calibration key={network.name} {...{ network, networks }} />}
    </>
  );
}
