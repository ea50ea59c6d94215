// A map of sites that can be panned and zoomed. The list of sites gives the same access by keyboard.

import { select } from "d3-selection";
import { zoom, zoomIdentity, type D3ZoomEvent } from "d3-zoom";
import { Maximize, Minus, Plus } from "lucide-preact";
import type { ComponentChildren } from "preact";
import { useEffect, useLayoutEffect, useMemo, useRef, useState } from "preact/hooks";
import { number } from "../../lib/format";
import { useRequest, useSize } from "../../lib/hooks";
import { theme } from "../../lib/theme";
import { Failure } from "../../ui/content";
import { Button } from "../../ui/controls";
import type { Site } from "./data";
import { drawOutlines, drawSites, fit, loadOutlines, project, scaleBar, type Markers } from "./drawing";

const POINTER_RADIUS_PX = 14;
const PAN_PX = 60;
const PAN_KEYS: Record<string, [number, number]> = {
  ArrowLeft: [1, 0],
  ArrowRight: [-1, 0],
  ArrowUp: [0, 1],
  ArrowDown: [0, -1],
};

interface SiteMapProps extends Omit<Markers, "positions"> {
  sites: Site[];
  /** Returns the second line of a site's tooltip. */
  describe: (site: number) => string;
  onSelect: (site: number | undefined) => void;
  children: ComponentChildren;
}

export function SiteMap({ sites, classes, styles, selected, describe, onSelect, children }: SiteMapProps) {
  const [frame, size] = useSize<HTMLDivElement>();
  const background = useRef<HTMLCanvasElement>(null);
  const foreground = useRef<HTMLCanvasElement>(null);
  const [view, setView] = useState(zoomIdentity);
  const [pointed, setPointed] = useState<number>();
  const outlines = useRequest("outlines", loadOutlines);
  const projected = useMemo(() => sites.map(project), [sites]);
  const positions = useMemo(() => projected.map((position) => view.apply(position)), [projected, view]);

  const behavior = useMemo(() => zoom<HTMLCanvasElement, unknown>().scaleExtent([0.08, 20_000]).clickDistance(4), []);
  const canvas = () => select(foreground.current!);
  const reset = () => behavior.transform(canvas(), fit(projected, size));
  useLayoutEffect(() => {
    canvas().call(behavior.on("zoom", (event: D3ZoomEvent<HTMLCanvasElement, unknown>) => setView(event.transform)));
  }, []);
  useLayoutEffect(() => {
    if (size.width > 0) reset();
  }, [projected, size]);
  useEffect(() => {
    const [x, y] = positions[selected ?? -1] ?? [0, 0];
    const isOutside = x < 0 || y < 0 || x > size.width || y > size.height;
    if (isOutside && size.width > 0) behavior.translateTo(canvas(), ...projected[selected!]!);
  }, [selected]);

  useLayoutEffect(() => {
    if (outlines.data) drawOutlines(background.current!, size, view, outlines.data);
  }, [outlines.data, size, view, theme.value]);
  useLayoutEffect(
    () => drawSites(foreground.current!, size, { positions, classes, styles, selected }),
    [size, positions, classes, styles, selected, theme.value],
  );

  function siteAt({ offsetX, offsetY }: MouseEvent): number | undefined {
    const distances = positions.map(([x, y]) => Math.hypot(x - offsetX, y - offsetY));
    const least = Math.min(...distances);
    return least <= POINTER_RADIUS_PX ? distances.indexOf(least) : undefined;
  }
  function onKeyDown(event: KeyboardEvent) {
    const direction = PAN_KEYS[event.key];
    if (!direction) return;
    event.preventDefault();
    behavior.translateBy(canvas(), (direction[0] * PAN_PX) / view.k, (direction[1] * PAN_PX) / view.k);
  }

  const [x, y] = positions[pointed ?? -1] ?? [];
  const bar = scaleBar(view, size);
  return (
    <div ref={frame} class="map">
      <canvas ref={background} />
      <canvas
        ref={foreground}
        class={pointed === undefined ? "" : "pointing"}
        role="img"
        aria-label="Map of the sites. The arrow keys move it."
        tabIndex={0}
        onMouseMove={(event) => setPointed(siteAt(event))}
        onMouseLeave={() => setPointed(undefined)}
        onClick={(event) => onSelect(siteAt(event))}
        onKeyDown={onKeyDown}
      />
      <div class="map-buttons">
        <Button icon={Plus} label="Zoom in" onClick={() => behavior.scaleBy(canvas(), 2)} />
        <Button icon={Minus} label="Zoom out" onClick={() => behavior.scaleBy(canvas(), 0.5)} />
        <Button icon={Maximize} label="Reset the view" onClick={reset} />
      </div>
      <span class="scale-bar" style={{ width: `${bar.pixels}px` }}>
        {number(bar.km)} km
      </span>
      <div class="map-messages">
        {outlines.error && <Failure title="Cannot load the outlines" error={outlines.error} />}
        {children}
      </div>
      {x !== undefined && y !== undefined && (
        <div
          class="map-tooltip"
          role="tooltip"
          style={{
            left: `${x}px`,
            top: `${y}px`,
            translate: `${(-100 * x) / size.width}% ${y < 70 ? "18px" : "-130%"}`,
          }}
        >
          <strong class="truncate">{sites[pointed!]!.name}</strong>
          {describe(pointed!)}
        </div>
      )}
    </div>
  );
}
