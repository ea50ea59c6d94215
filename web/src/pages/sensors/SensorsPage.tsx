// The Sensors page: loads the sensors of a network, and shows their list or the one that the address names.

import { SearchX } from "lucide-preact";
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { getJson, isOperator, mayTend } from "../../api/http";
import { networksOf, read, versionOf } from "../../api/networks";
import { reloadTables, useTables } from "../../api/tables";
import { useSitesTimeZone } from "../../api/timeZone";
import type { Network, TableDescription } from "../../api/types";
import { useRefreshed, useThrottled, useTicks } from "../../lib/refresh";
import { href, replaceHash, route } from "../../lib/router";
import { Empty, Failure, Pending } from "../../ui/content";
import { Select } from "../../ui/controls";
import { AddDevice, Setup, type Added, type Devices } from "./AddDevice";
import { Monitors } from "./Monitors";
import { SensorList } from "./SensorList";
import { SensorPage } from "./SensorPage";
import { sensorsOf, type Health } from "./sensors";
import "./sensors.css";
import { loadSites } from "./sites";
import { Waiting } from "./Waiting";

/** The views read days of readings, and their results change slowly. */
const VIEWS_REFRESH_MS = 300_000;
const SETUP_REFRESH_MS = 5000;
const DEVICES_REFRESH_MS = 2000;

export function SensorsPage() {
  const request = useTables();
  // The tables are loaded again after each write, and a failure of that must not close a dialog.
  const last = useRef(request.data);
  const tables = (last.current = request.data ?? last.current);
  return tables ? <Sensors tables={tables} /> : <Pending request={request} what="the tables" />;
}

function Sensors({ tables }: { tables: TableDescription[] }) {
  const { params } = route.value;
  const networks = networksOf(tables);
  const networkOf = (table?: string) => tables.find(({ name }) => name === table)?.network;
  const network: Network | undefined = networkOf(params.table) ?? networks.find((it) => it.has_sensors) ?? networks[0];
  const table = network?.name;
  const [changes, setChanges] = useState(0);
  const onChange = () => setChanges((changes) => changes + 1);
  const [added, setAdded] = useState<Added>();

  const ticks = useTicks(DEVICES_REFRESH_MS) + changes;
  const devices = useRefreshed(
    mayTend.value ? "devices" : null,
    (signal) => getJson<Devices>("devices", signal),
    ticks,
  );
  const all = devices.data?.devices ?? [];
  // A first reading creates its table and then declares it, but the snapshot of the cluster shows only the former.
  useEffect(() => {
    if (all.some((device) => device.last_write && !networkOf(device.table))) reloadTables();
  }, [ticks]);
  // A device whose table has no readings yet belongs to no network, so it is listed in each.
  const own = all.filter((device) => (networkOf(device.table)?.name ?? table) === table);
  // The first reading of a device changes its site. While a new one is set up, each reading is of interest.
  const senders = own.filter(({ last_write }) => last_write).length;
  const sent = useThrottled(added ? own.map(({ last_write }) => last_write?.time_ms).join() : "", SETUP_REFRESH_MS);
  const version = [useTicks(VIEWS_REFRESH_MS), changes, senders, sent, network && versionOf(network)].join();
  const key = useSitesTimeZone(table ?? "") && (!mayTend.value || devices.data || devices.error) ? table : undefined;
  const sites = useRefreshed(key ?? null, (signal) => loadSites(table!, signal), version);
  // A remedy must not be offered for a problem that the last one has changed.
  const health = useRefreshed(
    key ? `${key} ${changes}` : null,
    (signal) => read<Health>("sensor-health", table!, {}, signal),
    version,
  );
  const sensors = useMemo(
    () => sensorsOf(table, sites.data ?? [], own, health.data),
    [table, sites.data, devices.data, health.data],
  );

  const failures = Object.entries({ sites, devices, "health of the sensors": health }).map(
    ([what, { error }]) => error && <Failure key={what} title={`Cannot load the ${what}`} error={error} />,
  );
  const isLoading = (network && !sites.data && !sites.error) || (mayTend.value && !devices.data && !devices.error);
  if (params.site || params.device) {
    const sensor = sensors.find(({ site, device }) =>
      site ? [params.site, params.device].includes(site.site_id) : device!.name === (params.device ?? params.site),
    );
    if (sensor) {
      return (
        <SensorPage key={sensor.link} {...{ sensor, network, networks, version, onChange }} sites={sites.data ?? []}>
          {failures}
        </SensorPage>
      );
    }
    if (isLoading || sites.error) return <Pending request={sites} what="the sensor" />;
    return (
      <Empty icon={SearchX} title="This sensor does not exist">
        <a href={href("sensors", { table })}>All sensors</a>
      </Empty>
    );
  }
  function onAdd(added: Added) {
    setAdded(added);
    onChange();
  }
  return (
    <div class="sensors">
      {failures}
      {added && <Setup added={added} device={all.find(({ name }) => name === added.name)} />}
      {table && <Waiting table={table} sites={sites.data ?? []} onAccept={onChange} />}
      <SensorList {...{ table, sensors, isLoading }} health={health}>
        {networks.length > 1 && (
          <Select
            label="Table"
            value={table!}
            options={networks.map(({ name }) => name)}
            onChange={(table) => replaceHash("sensors", href("sensors", { table }))}
          />
        )}
        <AddDevice devices={devices.data} networkOf={networkOf} onAdd={onAdd} />
      </SensorList>
      {network && isOperator.value && <Monitors key={table} network={network} />}
    </div>
  );
}
