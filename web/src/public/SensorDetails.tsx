// Shows the present value of one sensor, the health advice for it, and its history.

import { X } from "lucide-preact";
import { Swatch } from "../map/Legend";
import { unitSymbol } from "../map/readings";
import type { Network, PublicSite, Summary } from "./api";
import { History } from "./History";
import { fill, indexTexts, texts } from "./language";
import { describeAge, describeParameter, describeReading, describeSensor, type Sensors } from "./sensors";

interface DetailsProps {
  network: Network;
  sensors: Sensors;
  site: number;
  onClose: () => void;
}

export function SensorDetails({ network, sensors, site, onClose }: DetailsProps) {
  const air = sensors.sites[site]!;
  const { id, status, parameter, unit, unrated, warning } = air;
  // Beside a warning, the mean of earlier hours and its interval would reassure.
  const value = warning ? null : air.value;
  const { name } = sensors.places[site]!;
  const { sensor } = texts();
  const category = sensors.classes[site]!;
  const advice = indexTexts(network.scale).categories[warning ? warning.category - 1 : category]?.advice;
  const symbol = unitSymbol(unit ?? "", sensors.units);
  return (
    <section class="card panel" aria-label={name}>
      <header class="sensor-title">
        <h2 tabIndex={-1}>{name}</h2>
        <div class="actions">
          <button class="button quiet icon" aria-label={sensor.close} title={sensor.close} onClick={onClose}>
            <X />
          </button>
        </div>
      </header>
      <div class="scroll body" tabIndex={0} role="group" aria-label={sensor.details}>
        <div>
          <p class="status">
            <Swatch scale={sensors.scale} index={category} />
            {describeSensor(sensors, site)}
          </p>
          <p class="note">
            {value !== null &&
              `${describeReading(parameter!, value, symbol)}${describeCorrection(air, network.summary)} · `}
            {fill(sensor.lastSeen, { age: describeAge(sensors, site) })}
          </p>
          {value !== null && <p class="note">{describeError(air, symbol)}</p>}
          {category >= 0 && unrated.length > 0 && (
            <p class="note">{fill(sensor.unrated, { parameters: unrated.map(describeParameter).join(", ") })}</p>
          )}
        </div>
        {status === "unconfirmed" && <p>{sensor.unconfirmed}</p>}
        {advice && <p>{advice}</p>}
        {advice && air.may_miss_smoke && <p>{`${texts().warning.isolated} ${texts().warning.unsure}`}</p>}
        {warning && (
          <p class="notice warn">
            {fill(texts().warning.chart, { reading: describeReading(warning.parameter, warning.value, "µg/m³") })}
          </p>
        )}
        <History key={id} id={id} scale={sensors.scale} network={network} />
      </div>
    </section>
  );
}

function describeCorrection({ status, is_calibrated }: PublicSite, { calibrated, corrected }: Summary): string {
  const { sensor } = texts();
  // A site does not say whether its correction is a general one, but the summary counts both kinds.
  const correction = corrected === 0 ? sensor.calibrated : calibrated === 0 ? sensor.corrected : sensor.adjusted;
  if (status === "extrapolated") return `, ${fill(sensor.extrapolated, { correction })}`;
  return is_calibrated ? `, ${correction}` : "";
}

function describeError({ value_low: low, value_high: high }: PublicSite, unit: string): string {
  const { error } = texts();
  return low === null || high === null ? error.unknown : fill(error.interval, { low, high, unit });
}
