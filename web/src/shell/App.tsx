// The frame around every page: navigation, the state of the connection, and loading pages on demand.

import { computed } from "@preact/signals";
import {
  Activity,
  Bell,
  Copyright,
  Cpu,
  Database,
  Globe,
  Inbox,
  Lock,
  LogOut,
  Map as MapIcon,
  Moon,
  Network,
  RadioTower,
  Scale,
  SearchX,
  Settings,
  ShieldCheck,
  SquareTerminal,
  Sun,
  type LucideIcon,
} from "lucide-preact";
import type { ComponentType } from "preact";
import { useEffect, useErrorBoundary } from "preact/hooks";
import { hasSnapshot, isSingleNode, snapshot, streamError } from "../api/cluster";
import { hasAccessToken, isForbidden, isOperator, isRestricted, isUnauthenticated, role } from "../api/http";
import { loadRules } from "../api/rules";
import { consoleUrl } from "../api/session";
import { useSitesTimeZone } from "../api/timeZone";
import { useRequest } from "../lib/hooks";
import { href, route } from "../lib/router";
import { theme, toggleTheme } from "../lib/theme";
import logo from "../logo.svg";
import { ClusterPage } from "../pages/cluster/ClusterPage";
import { Badge, Empty, Failure, Loading, Notice } from "../ui/content";
import { Button } from "../ui/controls";
import { Toast } from "../ui/toast";
import { BackupPrompt } from "./BackupPrompt";
import { Home } from "./Home";
import { Invitation } from "./Invitation";
import { Problems } from "./Problems";
import { SignIn, signOut } from "./SignIn";
import "./shell.css";

/** The pages of an air-quality network. Each has a tab. */
const NETWORK_PAGES = [
  page("Map", MapIcon, async () => (await import("../pages/air/AirPage")).AirPage, "air"),
  page("Sensors", RadioTower, async () => (await import("../pages/sensors/SensorsPage")).SensorsPage),
  page("Alerts", Bell, async () => (await import("../pages/alerts/AlertsPage")).AlertsPage),
  page("Publish", Globe, async () => (await import("../pages/publish/PublishPage")).PublishPage),
  page("Settings", Settings, async () => (await import("../pages/settings/SettingsPage")).SettingsPage),
];

/** The pages of the engine, which share one tab. */
const ENGINE_PAGES = [
  page("Cluster", Network, async () => ClusterPage),
  page("Queries", Activity, async () => (await import("../pages/queries/QueriesPage")).QueriesPage),
  page("Fairness", Scale, async () => (await import("../pages/fairness/FairnessPage")).FairnessPage),
  page("SQL", SquareTerminal, async () => (await import("../pages/sql/SqlPage")).SqlPage),
  page("Tables", Database, async () => (await import("../pages/tables/TablesPage")).TablesPage),
  page("Writes", Inbox, async () => (await import("../pages/writes/WritesPage")).WritesPage),
];
const PAGES = [...ENGINE_PAGES, ...NETWORK_PAGES];

/** A single node lists its data first, and omits the pages that compare nodes and teams. Links to them still work. */
const SINGLE_NODE_PAGES = pagesNamed("tables", "sql", "queries", "writes");

/** A token that is restricted to some tables can use only the pages that query them. */
const RESTRICTED_PAGES = pagesNamed("sql", "air");

type PageEntry = ReturnType<typeof page>;

function page(title: string, icon: LucideIcon, load: () => Promise<ComponentType>, name = title.toLowerCase()) {
  return { title, icon, load, name };
}

function pagesNamed(...names: string[]): PageEntry[] {
  return names.map((name) => PAGES.find((page) => page.name === name)!);
}

/**
 * The pages that take the time zone from the largest table. Map and Sensors take it from the table that they show.
 * Cluster and Fairness keep the last one, so that they add no query to those that they measure.
 */
const PAGES_WITH_DEFAULT_SITES = ["sql", "tables", "alerts", "writes", "queries", "settings"];

const ROLE_LABELS: Record<string, string> = { admin: "Operator", write: "Read and write", caretaker: "Caretaker" };
const OTHER_NODES_MAX = 6;
const needsSignIn = computed(() => isUnauthenticated(streamError.value) || isForbidden(streamError.value));

export function App() {
  const isHome = route.value.page === "" && isSingleNode.value;
  const pages = isRestricted.value ? RESTRICTED_PAGES : PAGES;
  const current = isHome ? undefined : pages.find((page) => page.name === (route.value.page || pages[0]!.name));
  const invitation = /^#invitation=(\w*)/.exec(location.hash)?.[1];
  const title = invitation ? "Invitation" : (current?.title ?? (isHome ? "Loading" : "Page not found"));
  const enginePages = isSingleNode.value ? SINGLE_NODE_PAGES : ENGINE_PAGES;
  const engine = { ...enginePages[0]!, title: "Engine", icon: Cpu };
  const isEngine = !isRestricted.value && !!current && ENGINE_PAGES.includes(current);
  let tabs = isSingleNode.value ? [...NETWORK_PAGES, engine] : [engine, ...NETWORK_PAGES];
  if (isRestricted.value) tabs = RESTRICTED_PAGES;
  useEffect(() => void (document.title = `${title} · Overlay`), [title]);
  return (
    <>
      <header class="top-bar">
        <a class="brand" href="#/">
          <img src={logo} alt="" width={26} height={26} />
          Overlay
        </a>
        {hasSnapshot.value && <Links label="Pages" pages={tabs} current={isEngine ? engine : current} />}
        <SessionState />
      </header>
      {hasSnapshot.value && isEngine && <Links label="Engine" pages={enginePages} current={current} />}
      <main>
        <h1 class="visually-hidden">{title}</h1>
        {!needsSignIn.value && <ConnectionNotice />}
        <Problems />
        {!needsSignIn.value && <BackupPrompt />}
        {invitation ? (
          <Invitation key={invitation} code={invitation} />
        ) : needsSignIn.value ? (
          <SignIn />
        ) : isHome ? (
          <Home />
        ) : current ? (
          <Page key={current.name} page={current} />
        ) : (
          <Empty icon={SearchX} title="This page does not exist">
            <a href="#/">Open the first page</a>
          </Empty>
        )}
      </main>
      <Toast />
    </>
  );
}

function Links({ label, pages, current }: { label: string; pages: PageEntry[]; current?: PageEntry }) {
  return (
    <nav aria-label={label}>
      {pages.map((page) => (
        <a key={page.title} href={href(page.name)} aria-current={page === current ? "page" : undefined}>
          <page.icon />
          {page.title}
        </a>
      ))}
    </nav>
  );
}

function Page({ page }: { page: PageEntry }) {
  const { data: Content, error: loadError } = useRequest(
    page.name,
    async () => (await Promise.all([page.load(), loadRules()]))[0],
  );
  const [renderError] = useErrorBoundary((error) => console.error(error));
  useSitesTimeZone(hasSnapshot.value && PAGES_WITH_DEFAULT_SITES.includes(page.name) ? "" : null);
  const error = loadError ?? renderError;
  if (error) return <Failure title="Cannot show this page. Reload it to try again." error={error} />;
  // Pages can therefore rely on a snapshot.
  return Content && hasSnapshot.value ? <Content /> : <Loading />;
}

function SessionState() {
  const node = snapshot.value?.served_by;
  const isDark = theme.value === "dark";
  return (
    <div class="session">
      {needsSignIn.value ? (
        <Badge tone="idle" label="Not signed in" />
      ) : streamError.value ? (
        <Badge tone="bad" label="Disconnected" />
      ) : (
        <Badge tone={node ? "good" : "idle"} label={node ? `Live from ${node}` : "Connecting"} />
      )}
      <span
        class="access"
        title={isOperator.value || hasAccessToken.value ? undefined : "Run `overlay console` for an operator link"}
      >
        {isOperator.value ? <ShieldCheck /> : <Lock />}
        <span>{ROLE_LABELS[role.value] ?? "Read-only"}</span>
      </span>
      {hasAccessToken.value && <Button icon={LogOut} label="Sign out" kind="quiet" onClick={signOut} />}
      <Button
        icon={isDark ? Sun : Moon}
        label={`Use the ${isDark ? "light" : "dark"} theme`}
        kind="quiet"
        onClick={toggleTheme}
      />
      <a class="button quiet icon" href="/assets/licenses.txt" target="_blank" title="Third-party licences">
        <Copyright />
      </a>
    </div>
  );
}

function ConnectionNotice() {
  const cluster = snapshot.value;
  const error = streamError.value;
  if (!cluster) return error && <Failure title="Cannot connect to the node. Retrying…" error={error} />;
  if (error) {
    const others = cluster.nodes.filter((node) => node.id !== cluster.served_by && node.liveness === "alive");
    return (
      <Notice tone="bad">
        <strong>Lost the connection to node {cluster.served_by}.</strong> This is its last known state. Retrying…
        {others.length > 0 && " Or open the console of "}
        {others.slice(0, OTHER_NODES_MAX).map((node, index) => (
          <span key={node.id}>
            {index > 0 && ", "}
            <a href={consoleUrl(node.address)}>node {node.id}</a>
          </span>
        ))}
      </Notice>
    );
  }
  if (cluster.no_majority) {
    return (
      <Notice tone="warn">
        <strong>There is no majority.</strong> Writes fail, and results are possibly stale: {cluster.no_majority}.
      </Notice>
    );
  }
  if (cluster.reported_by === cluster.leader) return null;
  return (
    <Notice tone="warn">
      <strong>The Leader, node {cluster.leader}, is unreachable.</strong> This is the view of node {cluster.reported_by}
      , which has no queries or team statistics.
    </Notice>
  );
}
