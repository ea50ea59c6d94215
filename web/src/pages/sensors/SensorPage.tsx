// Shows everything about one sensor: its problems, readings, place and privacy, device and history.

import { ArrowLeft, Pencil } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { mayAnnotate, mayTend } from "../../api/http";
import { change, read } from "../../api/networks";
import type { Network } from "../../api/types";
import { useRefreshed } from "../../lib/refresh";
import { href, route } from "../../lib/router";
import { ActionButton } from "../../ui/ActionDialog";
import { Badge, Card, Figures, Pending } from "../../ui/content";
import { Button } from "../../ui/controls";
import { Calibration } from "./Calibration";
import { DeviceCard } from "./DeviceCard";
import { Exclusions, History, type Flag } from "./History";
import { Readings } from "./Readings";
import { Remedies } from "./Remedies";
import { loadWeek, type Sensor, type SiteProps } from "./sensors";
import { SiteEditor } from "./SiteEditor";
import { accept, isWaiting, privacyOf, statusOf, type Site } from "./sites";

interface PageProps {
  sensor: Sensor;
  network?: Network;
  networks: Network[];
  /** All sites of the network. */
  sites: Site[];
  /** Changes when the sensor may have. */
  version: string;
  onChange: () => void;
  /** Notices for the top of the page. */
  children: ComponentChildren;
}

export function SensorPage(props: PageProps) {
  const { sensor, network, onChange } = props;
  const { site } = sensor;
  const isCalibrating = site && route.value.params.tab === "calibration";
  // The list may have been scrolled. A wide screen scrolls the element `main`, and a narrow one the window.
  useEffect(() => [window, document.querySelector("main")!].forEach((part) => part.scrollTo(0, 0)), [isCalibrating]);
  const device = sensor.device && <DeviceCard {...{ sensor, onChange }} device={sensor.device} />;
  return (
    <div class="sensors wide">
      <div class="row sensor-title">
        <a class="button quiet" href={isCalibrating ? sensor.link : href("sensors", { table: network?.name })}>
          <ArrowLeft />
          {isCalibrating ? "Back" : "All sensors"}
        </a>
        <h2>{sensor.name}</h2>
        {sensor.states.map((state) => (
          <Badge key={state.label} {...state} />
        ))}
      </div>
      {props.children}
      {site && network ? <Parts {...props} {...{ site, network, device }} /> : device}
    </div>
  );
}

function Parts(all: PageProps & SiteProps & { device: ComponentChildren }) {
  const { sensor, network, networks, site, sites, version, onChange } = all;
  const { params } = route.value;
  const props = { network, site, onChange };
  const preferred = [params.parameter, sensor.problems[0]?.parameter, "PM2.5"];
  const parameter = preferred.find((name) => site.parameters.includes(name ?? "")) ?? site.parameters[0] ?? "";
  const week = useRefreshed(parameter, (signal) => loadWeek(props, parameter, signal), version);
  const filter = { site_id: site.site_id };
  const flags = useRefreshed("flags", (signal) => read<Flag[]>("flags", network.name, filter, signal), version);

  if (params.tab === "calibration") {
    if (!week.data) return <Pending request={week} what="the readings" />;
    return <Calibration {...{ network, networks, site, parameter }} daysMax={week.data.days_max} />;
  }
  return (
    <>
      {sensor.problems.map((problem) => (
        <Remedies key={`${problem.problem} ${problem.parameter}`} {...props} problem={problem} />
      ))}
      <Exclusions {...props} flags={flags.data ?? []} />
      <Readings {...props} {...{ parameter, week }} />
      <div class="sensor-cards">
        <Place {...props} sites={sites} />
        {all.device}
        <History {...props} flags={flags} />
      </div>
    </>
  );
}

function Place({ network, site, sites, onChange }: SiteProps & { sites: Site[] }) {
  const [isEditing, setEditing] = useState(false);
  const table = network.name;
  const position = site.latitude === null ? "None" : `${site.latitude}°, ${site.longitude}°`;
  return (
    <Card title="Place and privacy">
      <div class="body">
        <Figures items={{ Status: privacyOf(site), Position: position }} />
      </div>
      {mayAnnotate.value && (
        <footer>
          <Button icon={Pencil} onClick={() => setEditing(true)}>
            Edit
          </Button>
          {mayTend.value && site.has_list && isWaiting(site) && (
            <ActionButton action="Make public" run={() => accept(table, [site])} onDone={onChange}>
              The sensor and its past appear on the public page and in the reports.
            </ActionButton>
          )}
          {statusOf(site) === "outdoor" && (
            <ActionButton
              action="Make private"
              run={() => change("edit-site", table, { site_id: site.site_id, status: "private" })}
              onDone={onChange}
            >
              The sensor and its past leave the public page and the reports.
            </ActionButton>
          )}
        </footer>
      )}
      {isEditing && <SiteEditor {...{ table, site, sites }} onSave={onChange} onClose={() => setEditing(false)} />}
    </Card>
  );
}
