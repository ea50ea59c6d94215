// Takes a position from a pin on the map, from the browser's location, or from typed coordinates.

import { LocateFixed } from "lucide-preact";
import { useMemo, useState } from "preact/hooks";
import { UNKNOWN } from "../../map/readings";
import { SiteMap } from "../../map/SiteMap";
import { Button } from "../../ui/controls";
import { Input } from "../../ui/form";
import type { Site } from "./sites";

/** About a metre. */
const DECIMALS = 5;
const LOCATION_TIMEOUT_MS = 20_000;
const HINT = "Or tap the map.";

/** Degrees as typed. Both are empty if there is no position. */
export type Coordinates = Record<"latitude" | "longitude", string>;

interface PositionProps {
  value: Coordinates;
  /** The sites that help to find one's way on the map. */
  sites: Site[];
  isRequired: boolean;
  onChange: (value: Coordinates) => void;
}

export function PositionField({ value: { latitude, longitude }, sites, isRequired, onChange }: PositionProps) {
  const [hint, setHint] = useState(HINT);
  const markers = useMemo(() => {
    const placed = sites.filter((site) => site.latitude !== null && site.longitude !== null);
    return {
      sites: placed.map((it) => ({
        name: it.site_name || it.site_id,
        latitude: it.latitude!,
        longitude: it.longitude!,
      })),
      classes: new Int8Array(placed.length).fill(UNKNOWN),
      measures: placed.map(() => NaN),
      styles: [],
    };
  }, [sites]);
  function place(north: number, east: number) {
    onChange({ latitude: north.toFixed(DECIMALS), longitude: east.toFixed(DECIMALS) });
    setHint(HINT);
  }
  function locate() {
    setHint("Finding your location…");
    navigator.geolocation.getCurrentPosition(
      ({ coords }) => {
        place(coords.latitude, coords.longitude);
        setHint(`Accurate to about ${Math.ceil(coords.accuracy)} m.`);
      },
      () => setHint("The browser gave no location. Tap the map instead."),
      { enableHighAccuracy: true, timeout: LOCATION_TIMEOUT_MS },
    );
  }
  const pin = latitude && longitude ? { latitude: Number(latitude), longitude: Number(longitude) } : undefined;
  const required = isRequired || latitude !== "" || longitude !== "";
  const degrees = (max: number) => ({ type: "number", step: "any", min: -max, max, required });
  return (
    <>
      <div class="position-map">
        <SiteMap {...markers} selected={undefined} describe={() => ""} onSelect={() => {}} pin={pin} onPin={place} />
      </div>
      <div class="row">
        <Button icon={LocateFixed} onClick={locate}>
          Use my location
        </Button>
        <span class="hint" role="status">
          {hint}
        </span>
      </div>
      <div class="fields">
        <Input
          label="Latitude, ° north"
          value={latitude}
          onChange={(latitude) => onChange({ latitude, longitude })}
          {...degrees(90)}
        />
        <Input
          label="Longitude, ° east"
          value={longitude}
          onChange={(longitude) => onChange({ latitude, longitude })}
          {...degrees(180)}
        />
      </div>
    </>
  );
}
