// Shows the present value of one sensor, the health advice for it, and its last week.

import { X } from "lucide-preact";
import { number } from "../lib/format";
import { Swatch } from "../map/Legend";
import { SILENT, unitSymbol } from "../map/readings";
import type { Network } from "./api";
import { History } from "./History";
import { describeAge, describeSensor, type Sensors } from "./sensors";

interface DetailsProps {
  network: Network;
  sensors: Sensors;
  site: number;
  onClose: () => void;
}

export function SensorDetails({ network, sensors, site, onClose }: DetailsProps) {
  const { id, status, parameter, value, unit, is_calibrated, unrated } = sensors.sites[site]!;
  const { name } = sensors.places[site]!;
  const category = sensors.classes[site]!;
  // A site does not say whether its correction is a general one, but the summary counts both kinds.
  const { calibrated, corrected } = network.summary;
  const kind = corrected === 0 ? "calibrated" : calibrated === 0 ? "corrected" : "calibrated or corrected";
  const calibration = status === "extrapolated" ? `${kind}, but beyond the tested range` : is_calibrated && kind;
  return (
    <section class="card panel" aria-label={name}>
      <header class="sensor-title">
        <h2 tabIndex={-1}>{name}</h2>
        <div class="actions">
          <button class="button quiet icon" aria-label="Close" title="Close" onClick={onClose}>
            <X />
          </button>
        </div>
      </header>
      <div class="scroll body" tabIndex={0} role="group" aria-label="Details of the sensor">
        <div>
          <p class="status">
            <Swatch scale={sensors.scale} index={category} />
            {describeSensor(sensors, site)}
          </p>
          <p class="note">
            {value !== null &&
              category !== SILENT &&
              `${parameter} ${number(value)} ${unitSymbol(unit ?? "", network.unit_symbols)}${calibration ? `, ${calibration}` : ""} · `}
            last seen {describeAge(sensors, site)}
          </p>
          {category >= 0 && unrated.length > 0 && <p class="note">No usable value of {unrated.join(", ")}.</p>}
        </div>
        {category >= 0 && <p>{network.scale.categories[category]!.advice}</p>}
        <History key={id} id={id} scale={sensors.scale} network={network} />
      </div>
    </section>
  );
}
