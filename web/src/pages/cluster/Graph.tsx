// Draws the nodes and links of the cluster, and animates queries along their routes and shuffles.

import { CircleQuestionMark, Crown, Pause, Scissors, Snail, X } from "lucide-preact";
import { useEffect, useRef, useState } from "preact/hooks";
import type { ClusterSnapshot, LinkSnapshot, NodeSnapshot, QuerySummary } from "../../api/types";
import { duration } from "../../lib/format";
import { useSize } from "../../lib/hooks";
import { isActive, isReachable, linkName, nodeRole, NODES_LISTED_MAX, nodeStatus } from "../../lib/status";
import { Badge, colorOf, Team } from "../../ui/content";
import { layOut, type Layout, type Point } from "./layout";

/** Longer than the animation in cluster.css and its delay. */
const PACKET_LIFETIME_MS = 2400;
const PACKETS_PER_SNAPSHOT_MAX = 9;
const SHUFFLE_WIDTH_MAX = 6;

interface GraphProps {
  cluster: ClusterSnapshot;
  /** The id of a node or the name of a link. */
  selected: string | undefined;
  /** The query whose routes are highlighted. */
  traced: QuerySummary | undefined;
  onSelect: (name: string) => void;
}

export function Graph({ cluster, selected, traced, onSelect }: GraphProps) {
  const [frame, size] = useSize<HTMLDivElement>();
  const packets = usePackets(cluster);
  const layout = layOut(cluster.nodes, cluster.links, size);
  const isDrawn = (route: string[]) => route.length > 1 && route.every((id) => layout.centers.has(id));
  const links = cluster.links.filter((link) => isDrawn([link.a, link.b]));
  const shuffles = (traced?.shuffles ?? []).filter(({ from, to }) => isDrawn([from, to]));
  const journeys = (traced ? journeysOf(traced) : []).map((journey) => obstruct(journey, links));
  const traces = journeys.filter(
    ({ kind, route }) => traced!.routes.length <= NODES_LISTED_MAX || kind === "lost" || route.at(-1) === selected,
  );
  const traceOf = (kinds: Journey["kind"][]) =>
    traces
      .filter(({ kind, route }) => kinds.includes(kind) && isDrawn(route))
      .map((journey) => journeyPath(layout, journey))
      .join("");
  const isSelected = (link: LinkSnapshot) => [linkName(link), link.a, link.b].includes(selected ?? "");
  // The links of a large cluster would hide its nodes. Those of a failed node add nothing to its own state.
  const isLarge = cluster.nodes.length > NODES_LISTED_MAX;
  const reachable = new Set(cluster.nodes.filter(isReachable).map((node) => node.id));
  const isFaulty = (link: LinkSnapshot) => link.state !== "up" && reachable.has(link.a) && reachable.has(link.b);
  const shownLinks = links.filter((link) => !isLarge || isSelected(link) || isFaulty(link));
  const hasLabel = (link: LinkSnapshot) =>
    !layout.box.name.includes("compact") || link.state !== "up" || linkName(link) === selected;
  const ends = new Set(links.filter(isSelected).flatMap((link) => [link.a, link.b]));

  return (
    <div ref={frame} class={`graph ${layout.box.name}`}>
      {size.width > 0 && (
        <>
          <svg aria-hidden="true">
            <path class="trace" d={traceOf(["request", "result"])} />
            <path class="trace lost" d={traceOf(["lost"])} />
            {shuffles.map(({ from, to, bytes }) => (
              <path
                key={`${from} ${to}`}
                class="shuffle"
                stroke-width={Math.max(1, (SHUFFLE_WIDTH_MAX * bytes) / shuffles[0]!.bytes)}
                d={path(layout, [from, to])}
              />
            ))}
            {shownLinks.map((link) => (
              <path
                key={linkName(link)}
                class={`link ${link.state} ${link.adopted ? "adopted" : ""} ${isSelected(link) ? "selected" : ""}`}
                d={path(layout, [link.a, link.b])}
              />
            ))}
          </svg>
          {packets
            .map((packet) => obstruct(packet, links))
            // A result may have arrived just before its link broke.
            .filter(({ kind, route }) => isDrawn(route) && (kind !== "result" || brokenHop(route, links) < 0))
            .map(({ key, kind, route, team, delay_ms }) => (
              <span
                key={key}
                class={`packet ${kind}`}
                data-route={route.join(" ")}
                style={{
                  offsetPath: `path("${journeyPath(layout, { kind, route })}")`,
                  animationDelay: `${delay_ms}ms`,
                  "--team": `var(--${team === "none" ? "accent" : colorOf(team)})`,
                }}
              />
            ))}
          {cluster.nodes.map((node) => (
            <NodeBox
              key={node.id}
              {...{ node, cluster, layout, onSelect }}
              isSelected={node.id === selected}
              isLinked={ends.has(node.id)}
            />
          ))}
          {shownLinks.filter(hasLabel).map((link) => (
            <LinkLabel key={linkName(link)} {...{ link, layout, onSelect }} isSelected={linkName(link) === selected} />
          ))}
        </>
      )}
    </div>
  );
}

interface PartProps {
  layout: Layout;
  isSelected: boolean;
  onSelect: (name: string) => void;
}

function NodeBox(props: PartProps & { node: NodeSnapshot; cluster: ClusterSnapshot; isLinked: boolean }) {
  const { node, cluster, layout, isSelected, isLinked, onSelect } = props;
  const status = nodeStatus(node);
  const role = nodeRole(node, cluster);
  const faults = [node.paused && "paused", node.delay_ms > 0 && `delayed by ${duration(node.delay_ms)}`];
  const details = [role, `team ${node.team}`, node.address, status.label, ...faults].filter(Boolean).join(", ");
  const { width, height } = layout.box;
  return (
    <button
      class={`node ${status.tone} ${isLinked ? "linked" : ""}`}
      style={{
        ...position(layout.centers.get(node.id)!),
        width: `${width}px`,
        height: `${height}px`,
        "--team": `var(--${colorOf(node.team)})`,
      }}
      title={`Node ${node.id}: ${details}`}
      aria-pressed={isSelected}
      onClick={() => onSelect(node.id)}
    >
      <span class="name">
        <span class="visually-hidden">Node</span>
        <strong class="truncate">{node.id}</strong>
        {node.id === cluster.leader && <Crown />}
        {node.paused && <Pause class="tone warn" />}
        {node.delay_ms > 0 && <Snail class="tone warn" />}
      </span>
      <Badge {...status} />
      <span class="role truncate">
        <Team name={node.team} />
        <span>{role}</span>
      </span>
      <span class="address truncate">{node.address}</span>
    </button>
  );
}

function LinkLabel({ link, layout, isSelected, onSelect }: PartProps & { link: LinkSnapshot }) {
  const state = link.state === "up" && link.round_trip_ms !== null ? duration(link.round_trip_ms) : link.state;
  const text = link.adopted ? `adopted, ${state}` : state;
  return (
    <button
      class={`link-label ${link.state}`}
      style={position(layout.curve(link.a, link.b).middle)}
      aria-label={`Link ${linkName(link)}: ${text}`}
      aria-pressed={isSelected}
      onClick={() => onSelect(linkName(link))}
    >
      {link.state === "cut" && <Scissors />}
      {link.state === "down" && <X />}
      {link.state === "unknown" && <CircleQuestionMark />}
      {text}
    </button>
  );
}

function position({ x, y }: Point) {
  return { left: `${x}px`, top: `${y}px` };
}

function path(layout: Layout, route: string[]): string {
  const start = layout.centers.get(route[0]!)!;
  const hops = route.slice(1).map((id, index) => layout.curve(route[index]!, id).commands);
  return `M${start.x},${start.y}${hops.join("")}`;
}

/** A request that awaits its result, one whose result has returned, or one that was lost on the last hop. */
interface Journey {
  kind: "request" | "result" | "lost";
  route: string[];
}

function journeysOf(query: QuerySummary): Journey[] {
  return [
    ...query.failed_routes.map((route): Journey => ({ kind: "lost", route })),
    ...query.routes.map((route): Journey => ({ kind: isActive(query) ? "request" : "result", route })),
  ];
}

/** Ends a request at a broken link. The Leader learns of the loss only when the request times out. */
function obstruct<J extends Journey>(journey: J, links: LinkSnapshot[]): J {
  const hop = journey.kind === "request" ? brokenHop(journey.route, links) : -1;
  return hop < 0 ? journey : { ...journey, kind: "lost", route: journey.route.slice(0, hop + 1) };
}

/** Returns the position of the first node of a route that is behind a link that is not up, or -1. */
function brokenHop(route: string[], links: LinkSnapshot[]): number {
  const broken = links.filter((link) => link.state !== "up");
  return route.findIndex((to, index) => {
    const from = route[index - 1];
    return broken.some(({ a, b }) => (a === from && b === to) || (a === to && b === from));
  });
}

function journeyPath(layout: Layout, { kind, route }: Journey): string {
  if (kind !== "lost") return path(layout, route);
  const { x, y } = layout.curve(route.at(-2)!, route.at(-1)!).middle;
  return `${path(layout, route.slice(0, -1))}L${x},${y}`;
}

interface Packet extends Journey {
  key: string;
  team: string;
  delay_ms: number;
  created_ms: number;
}

/** Returns a packet for each route and shuffle of the new and running queries. Under load, this is a sample. */
function usePackets(cluster: ClusterSnapshot): Packet[] {
  const [packets, setPackets] = useState<Packet[]>([]);
  const previous = useRef(cluster);
  useEffect(() => {
    const ended = new Set(previous.current.queries.filter((query) => !isActive(query)).map((query) => query.id));
    previous.current = cluster;
    const created_ms = performance.now();
    const added = cluster.queries
      .filter((query) => !ended.has(query.id))
      .flatMap((query, index) => {
        const shuffles = query.shuffles.map(({ from, to }): Journey => ({ kind: "result", route: [from, to] }));
        const delay_ms = (index * 170) % 500;
        return [...shuffles, ...journeysOf(query)].map((journey) => ({ ...journey, team: query.team, delay_ms }));
      })
      .slice(0, PACKETS_PER_SNAPSHOT_MAX)
      .map((packet, index) => ({ ...packet, key: `${created_ms} ${index}`, created_ms }));
    setPackets((all) => [...all.filter((packet) => created_ms - packet.created_ms < PACKET_LIFETIME_MS), ...added]);
  }, [cluster]);
  return packets;
}
