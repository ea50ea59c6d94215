// A map of sites that can be panned and zoomed. A list of the sites must give the same access by keyboard.
//
// Leaflet handles the gestures, the tiles and the scale bar. Outlines, names and sites are each drawn on one canvas,
// because thousands of Leaflet's markers would be too slow to change at every time step.

import { control, latLngBounds, Map as LeafletMap, type LatLngBounds, type LeafletMouseEvent } from "leaflet";
import "leaflet/dist/leaflet.css";
import { MapPin, Maximize, Minus, Plus, type LucideIcon } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { useRequest, useSize } from "../lib/hooks";
import { theme } from "../lib/theme";
import { drawNames, drawSites, layOut, type Box, type Markers } from "./drawing";
import "./map.css";
import { loadPlaces, placesVersion } from "./places";
import { createTiles, loadTileSettings, type StreetMap } from "./tiles";
import { isInside, locate, type MapSite, type Place, type View } from "./view";

const POINTER_RADIUS_PX = 16;
/** The width that the buttons take from the map. */
const BUTTONS_PX = 60;
/** The heights that a message takes from the top, and that the scale bar and the credit take from the bottom. */
const MESSAGE_PX = 54;
const CREDIT_PX = 42;
/** With more sites, a gesture only shifts the picture, and the map is drawn when it comes to rest. */
const SMOOTH_SITES_MAX = 1000;
/** The zoom level at which a single site is shown with its surroundings. */
const FIT_ZOOM_MAX = 14;
const PIN_ZOOM = 11;
const PIN_ZOOM_STEP = 4;

const ENGLISH = {
  controls: "Map controls. The arrow keys move the map, and + and - zoom it.",
  picture: "Map of the sites",
  zoomIn: "Zoom in",
  zoomOut: "Zoom out",
  reset: "Reset the view",
  places: "Places:",
  noTiles: "Cannot load the tiles.",
  noOutlines: "Cannot load the outlines.",
  noPlaces: "Cannot load the place names.",
};

interface SiteMapProps extends Markers {
  sites: MapSite[];
  /** Returns the second line of a site's tooltip. */
  describe: (site: number) => string;
  onSelect: (site: number | undefined) => void;
  streetMap?: StreetMap | null;
  words?: typeof ENGLISH;
  usesMiles?: boolean;
  /** A position that the user chooses with a click. */
  pin?: Omit<Place, "name">;
  onPin?: (latitude: number, longitude: number) => void;
  /** Messages, which are shown in a corner. */
  children?: ComponentChildren;
}

export function SiteMap(props: SiteMapProps) {
  const { sites, classes, measures, styles, selected, describe, onSelect, streetMap, children } = props;
  const { words = ENGLISH, usesMiles = false, pin, onPin } = props;
  const { container, map, currentView, restingView, reset } = useLeaflet(sites, children ? MESSAGE_PX : 0);
  const view = (sites.length > SMOOTH_SITES_MAX && restingView) || currentView;
  const shift = { transform: view === currentView ? "none" : transformBetween(view!, currentView!) };
  const background = useRef<HTMLCanvasElement>(null);
  const halos = useRef<HTMLCanvasElement>(null);
  const names = useRef<HTMLCanvasElement>(null);
  const foreground = useRef<HTMLCanvasElement>(null);
  const [pointed, setPointed] = useState<number>();
  const layout = useMemo(() => view && layOut(sites, view), [sites, view]);

  const tiles = useTiles(map, streetMap);
  const isPlain = tiles.state === "none" || tiles.state === "failed";
  const outlines = useRequest(isPlain && view ? "outlines" : null, async () =>
    (await import("./outlines")).loadOutlines(),
  );
  const places = useRequest(isPlain && view ? "places" : null, () => loadPlaces(view!), view && placesVersion(view));
  const fonts = useRequest("fonts", () => document.fonts.ready);

  useLayoutEffect(() => {
    if (!map) return;
    const bar = control.scale({ imperial: usesMiles, metric: !usesMiles }).addTo(map);
    return () => void bar.remove();
  }, [map, usesMiles]);
  useLayoutEffect(() => {
    if (view && outlines.data) outlines.data.draw(background.current!, view);
  }, [outlines.data, view, theme.value]);
  useLayoutEffect(() => {
    if (layout) drawNames(names.current!, layout, sites, places.data ?? [], controlBoxes(container.current!));
  }, [layout, places.data, fonts.data, tiles.attribution, theme.value]);
  useLayoutEffect(() => {
    if (layout) drawSites(foreground.current!, halos.current!, layout, { classes, measures, styles, selected });
  }, [layout, classes, measures, styles, selected, fonts.data, theme.value]);

  useEffect(() => {
    const position = layout?.positions[selected ?? -1];
    if (position && !isInside(position, view!)) map!.panTo([sites[selected!]!.latitude, sites[selected!]!.longitude]);
  }, [selected, view === undefined]);
  useLayoutEffect(() => {
    if (!map || !layout) return;
    // Of sites at the same position, the one on top is found.
    const siteAt = ({ containerPoint: { x, y } }: LeafletMouseEvent) => {
      const distance = (site: number) => Math.hypot(layout.positions[site]![0] - x, layout.positions[site]![1] - y);
      const near = layout.visible.filter((site) => distance(site) <= POINTER_RADIUS_PX);
      return near.sort(
        (a, b) => distance(a) - distance(b) || classes[b]! - classes[a]! || measures[b]! - measures[a]!,
      )[0];
    };
    const handlers = {
      mousemove: (event: LeafletMouseEvent) => setPointed(siteAt(event)),
      mouseout: () => setPointed(undefined),
      click: (event: LeafletMouseEvent) =>
        onPin ? onPin(event.latlng.lat, event.latlng.wrap().lng) : onSelect(siteAt(event)),
    };
    map.on(handlers);
    return () => void map.off(handlers);
  });

  const pinAt = pin && currentView && locate([pin], currentView)[0];
  useEffect(() => {
    if (!pinAt) return;
    // Each click on a map of a whole country leads closer.
    const zoom = Math.max(currentView.zoom, Math.min(currentView.zoom + PIN_ZOOM_STEP, PIN_ZOOM));
    if (zoom > currentView.zoom || !isInside(pinAt, currentView)) map!.setView([pin.latitude, pin.longitude], zoom);
  }, [pin?.latitude, pin?.longitude, currentView === undefined]);

  const [x, y] = layout?.positions[pointed ?? -1] ?? [];
  const problem =
    tiles.state === "failed" ? words.noTiles : outlines.error ? words.noOutlines : places.error && words.noPlaces;
  return (
    <div class={x === undefined ? "map" : "map pointing"}>
      <canvas ref={background} style={shift} hidden={!outlines.data} />
      <div ref={container} role="group" aria-label={words.controls} />
      <canvas ref={halos} style={shift} class="above" />
      <canvas ref={names} style={shift} class="above" />
      <canvas ref={foreground} style={shift} class="above" role="img" aria-label={words.picture} />
      {pinAt && <MapPin class="pin" style={{ left: `${pinAt[0]}px`, top: `${pinAt[1]}px` }} />}
      <div class="map-buttons">
        <MapButton icon={Plus} label={words.zoomIn} onClick={() => map!.zoomIn()} />
        <MapButton icon={Minus} label={words.zoomOut} onClick={() => map!.zoomOut()} />
        <MapButton icon={Maximize} label={words.reset} onClick={reset} />
      </div>
      <p class="attribution">
        {problem && <strong>{problem} </strong>}
        {isPlain ? (
          <>
            {words.places}{" "}
            <a href="https://www.geonames.org/" target="_blank" rel="noreferrer">
              GeoNames
            </a>{" "}
            (CC BY 4.0)
          </>
        ) : tiles.attribution?.includes("OpenStreetMap") ? (
          <a href="https://www.openstreetmap.org/copyright" target="_blank" rel="noreferrer">
            {tiles.attribution}
          </a>
        ) : (
          tiles.attribution
        )}
      </p>
      <div class="map-messages">{children}</div>
      {x !== undefined && y !== undefined && (
        <div
          class="map-tooltip"
          role="tooltip"
          style={{
            left: `${x}px`,
            top: `${y}px`,
            translate: `${(-100 * x) / view!.width}% ${y < 70 ? "18px" : "-135%"}`,
          }}
        >
          <strong class="truncate">{sites[pointed!]!.name}</strong>
          {describe(pointed!)}
        </div>
      )}
    </div>
  );
}

function MapButton({ icon: Icon, label, onClick }: { icon: LucideIcon; label: string; onClick: () => void }) {
  return (
    <button type="button" class="button icon" aria-label={label} title={label} onClick={onClick}>
      <Icon />
    </button>
  );
}

/** Returns the CSS transform that moves a picture of the view `drawn` to its place in `current`. */
function transformBetween(drawn: View, current: View): string {
  const scale = 2 ** (current.zoom - drawn.zoom);
  return `translate(${drawn.left * scale - current.left}px, ${drawn.top * scale - current.top}px) scale(${scale})`;
}

/** Returns the parts of the map that its controls cover. */
function controlBoxes(container: HTMLElement): Box[] {
  const origin = container.getBoundingClientRect();
  const controls = container.parentElement!.querySelectorAll(
    ".map-buttons, .map-messages, .attribution, .leaflet-control",
  );
  return Array.from(controls, (control) => {
    const { x, y, width, height } = control.getBoundingClientRect();
    return [x - origin.x + width / 2, y - origin.y + height / 2, width / 2, height / 2];
  });
}

/** Creates a map in `container`. It shows all sites, also new ones, until the user moves it. */
function useLeaflet(sites: Place[], top_px: number) {
  const [container, size] = useSize<HTMLDivElement>();
  const [map, setMap] = useState<LeafletMap>();
  const [currentView, setCurrentView] = useState<View>();
  const [restingView, setRestingView] = useState<View>();
  const isMoved = useRef(false);

  useLayoutEffect(() => {
    // In a frame, the wheel scrolls the surrounding page until the visitor has clicked the map.
    const isFramed = window !== top;
    const map = new LeafletMap(container.current!, {
      ...{ minZoom: 0, maxZoom: 18, zoomSnap: 0.25, scrollWheelZoom: !isFramed, trackResize: false },
      // The canvases cannot follow an animation that the browser runs.
      zoomAnimation: false,
      ...{ zoomControl: false, attributionControl: false },
    });
    if (isFramed) map.on("focus blur", ({ type }) => map.scrollWheelZoom[type === "focus" ? "enable" : "disable"]());
    map.on("movestart", () => (isMoved.current = true));
    map.on("move zoom viewreset resize", () => setCurrentView(viewOf(map)));
    map.on("moveend resize", () => setRestingView(viewOf(map)));
    setMap(map);
    return () => void map.remove();
  }, []);

  const bounds = useMemo(() => boundsOf(sites), [sites]);
  function reset() {
    const padding = Math.max(20, Math.min(size.width, size.height) * (sites.length < 20 ? 0.2 : 0.05));
    map!.fitBounds(bounds, {
      paddingTopLeft: [padding, Math.max(padding, top_px)],
      paddingBottomRight: [Math.max(padding, BUTTONS_PX), Math.max(padding, CREDIT_PX)],
      maxZoom: FIT_ZOOM_MAX,
      animate: false,
    });
    isMoved.current = false;
  }
  useLayoutEffect(() => {
    if (!map || size.width === 0 || size.height === 0) return;
    map.invalidateSize();
    if (!isMoved.current) reset();
  }, [map, bounds.toBBoxString(), size]);
  return { container, map, currentView, restingView, reset };
}

function viewOf(map: LeafletMap): View {
  const [{ x: width, y: height }, { x: left, y: top }] = [map.getSize(), map.getPixelBounds().min!];
  const edges = map.getBounds();
  const bounds: View["bounds"] = [edges.getWest(), edges.getSouth(), edges.getEast(), edges.getNorth()];
  return { zoom: map.getZoom(), width, height, left, top, bounds };
}

/** Returns the area of the sites. If there are many, it ignores a few remote ones. */
function boundsOf(sites: Place[]): LatLngBounds {
  if (sites.length === 0) return latLngBounds([-60, -170], [75, 170]);
  const skipped = sites.length >= 200 ? Math.floor(sites.length * 0.015) : 0;
  const [north, east] = (["latitude", "longitude"] as const).map((axis) =>
    new Float64Array(sites.map((site) => site[axis])).sort(),
  );
  const corner = (index: number): [number, number] => [north!.at(index)!, east!.at(index)!];
  return latLngBounds(corner(skipped), corner(-1 - skipped));
}

/** Adds the configured tiles to the map. They count as failed if none of those that were last requested has loaded. */
function useTiles(map: LeafletMap | undefined, streetMap: StreetMap | null | undefined) {
  const settings = useRequest(JSON.stringify(streetMap ?? null), (signal) => loadTileSettings(signal, streetMap));
  const layer = useRequest(settings.data ? theme.value : null, () => createTiles(settings.data!, theme.value));
  const [hasFailed, setFailed] = useState(false);
  useEffect(() => {
    const tiles = layer.data;
    if (!map || !tiles) return;
    let hasLoaded = false;
    tiles.on("loading tileload", ({ type }) => (hasLoaded = type === "tileload"));
    tiles.on("load", () => setFailed(!hasLoaded));
    tiles.addTo(map);
    return () => void tiles.remove();
  }, [map, layer.data]);
  const isFailed = settings.error || layer.error || hasFailed;
  const state = isFailed ? "failed" : layer.data === null ? "none" : "shown";
  return { state, attribution: settings.data?.attribution };
}
