// Finds the usable sensor that is nearest to the visitor.
//
// The position never leaves the browser. The sensor is not opened, nor the map moved, until the visitor chooses it,
// because the requests for its history and for tiles would reveal the neighbourhood.

import { LocateFixed, X } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { stored } from "../lib/stored";
import { formatMeasure } from "../map/readings";
import type { Network } from "./api";
import { colorsOf } from "./Headline";
import { fill, formatDistance, texts } from "./language";
import { describeSensor, distance_km, type Point, type Sensors } from "./sensors";

/** Beyond this distance, the page warns that the sensor may measure other air. */
const NEAR_KM_MAX = 10;
/** A less accurate position, such as one guessed from the network address, is mentioned. */
const ACCURACY_M_MAX = 2000;
const LOCATING: PositionOptions = { timeout: 20_000, maximumAge: 60_000 };

/** The last position, rounded to about 100 m. The nearest usable sensor may be another at the next visit. */
const saved = stored<(Point & { accuracy: number }) | null>("position", null);

interface NearestProps {
  network: Network;
  sensors: Sensors;
  onSelect: (site: number) => void;
}

/** Returns the visitor's sensor, if one is near enough to measure the same air. */
export function findOwn(sensors: Sensors): number | undefined {
  const nearest = saved.value && findNearest(sensors, saved.value);
  return nearest && nearest.km <= NEAR_KM_MAX ? nearest.site : undefined;
}

export function Nearest({ network, sensors, onSelect }: NearestProps) {
  const position = saved.value;
  const words = texts().nearest;
  const [state, setState] = useState<"insecure" | "locating" | "denied" | "failed" | "found">();
  const { places, measures } = sensors;
  const nearest = useMemo(() => position && findNearest(sensors, position), [position, places, measures]);
  const unconfirmed = position && findUnconfirmed(sensors, position, Math.min(nearest?.km ?? Infinity, NEAR_KM_MAX));

  function locate() {
    if (!isSecureContext || !navigator.geolocation) return setState("insecure");
    setState("locating");
    navigator.geolocation.getCurrentPosition(save, fail, LOCATING);
  }
  function save({ coords: { latitude, longitude, accuracy } }: GeolocationPosition) {
    saved.value = { latitude: Number(latitude.toFixed(3)), longitude: Number(longitude.toFixed(3)), accuracy };
    setState("found");
  }
  function fail(error: GeolocationPositionError) {
    setState(error.code === error.PERMISSION_DENIED ? "denied" : "failed");
  }
  function forget() {
    saved.value = null;
    setState(undefined);
  }

  /** Answers a press of the button. A returning visitor has read the caveats. */
  function describeResult(): string {
    if (!state) return "";
    if (state !== "found") return words[state];
    if (!position || !nearest) return texts().headline.noValues;
    const notes = [];
    if (nearest.km > NEAR_KM_MAX) notes.push(words.far);
    if (position.accuracy > ACCURACY_M_MAX) {
      notes.push(fill(words.inaccurate, { distance: formatDistance(position.accuracy / 1000, network.time_zone) }));
    }
    return notes.join(" ");
  }

  return (
    <section class="nearest" aria-label={words.title} aria-live="polite">
      <div class="card">
        {unconfirmed && <Neighbour {...{ network, sensors, onSelect }} {...unconfirmed} />}
        {nearest ? (
          <Neighbour {...{ network, sensors, onSelect }} {...nearest} />
        ) : (
          <button class="locate" title={words.private} onClick={locate}>
            <LocateFixed aria-hidden="true" />
            {words.find}
          </button>
        )}
      </div>
      {position && (
        <button class="button quiet icon" aria-label={words.forget} title={words.forget} onClick={forget}>
          <X />
        </button>
      )}
      <p class="note">{describeResult()}</p>
    </section>
  );
}

/** Shows a sensor as its marker does, with its category and its distance. */
function Neighbour({ network, sensors, onSelect, site, km }: NearestProps & { site: number; km: number }) {
  const { scale, classes, measures, places } = sensors;
  const style = scale.classes[classes[site]!];
  const figure = Number.isNaN(measures[site]) ? "!" : formatMeasure(measures[site]!, scale, String);
  return (
    <button class="sensor" onClick={() => onSelect(site)}>
      <span class="figure" style={colorsOf(scale, classes[site]!)}>
        {style ? figure : "?"}
      </span>{" "}
      <strong class="truncate">{places[site]!.isUnnamed ? texts().nearest.title : places[site]!.name}</strong>{" "}
      {style && (
        <span class="note distance">
          <LocateFixed aria-hidden="true" />
          {describeDistance(km, network)}
        </span>
      )}{" "}
      <span class="note reading">{style ? (style.shortLabel ?? style.label) : describeSensor(sensors, site)}</span>
    </button>
  );
}

/** Of the sensors that share a position, returns the worst. */
function findNearest({ places, classes, measures }: Sensors, from: Point): { site: number; km: number } | undefined {
  function isWorse(a: number, b: number) {
    return (classes[a]! - classes[b]! || measures[a]! - measures[b]!) > 0;
  }
  let nearest;
  for (const [site, place] of places.entries()) {
    if (classes[site]! < 0) continue;
    const km = distance_km(from, place);
    if (!nearest || km < nearest.km || (km === nearest.km && isWorse(site, nearest.site))) {
      nearest = { site, km };
    }
  }
  return nearest;
}

/** Returns the nearest unconfirmed sensor within `km_max`. It may be alone in real smoke, so it is not passed over. */
function findUnconfirmed({ sites }: Sensors, from: Point, km_max: number): { site: number; km: number } | undefined {
  let nearest: { site: number; km: number } | undefined;
  for (const [site, state] of sites.entries()) {
    if (state.status !== "unconfirmed") continue;
    const km = distance_km(from, state);
    if (km <= (nearest?.km ?? km_max)) nearest = { site, km };
  }
  return nearest;
}

/** Gives no distance below the size of the grid, to which the positions of sensors are rounded. */
function describeDistance(km: number, { grid_m, time_zone }: Network): string {
  const least_km = Math.max(0.1, (grid_m ?? 0) / 1000);
  const { within, away } = texts().nearest;
  return fill(km < least_km ? within : away, { distance: formatDistance(Math.max(km, least_km), time_zone) });
}
