// The Publish page: chooses a network, and edits its public page or writes its report.

import { Globe } from "lucide-preact";
import { useRef, useState } from "preact/hooks";
import { mayTend } from "../../api/http";
import { networksOf } from "../../api/networks";
import { useTables } from "../../api/tables";
import { useRequest } from "../../lib/hooks";
import { href, route, setParams } from "../../lib/router";
import { Empty, Pending } from "../../ui/content";
import { OperatorHint, Segmented, Select } from "../../ui/controls";
import { JurisdictionSelect } from "../../ui/JurisdictionSelect";
import { loadSites } from "../sensors/sites";
import { Waiting } from "../sensors/Waiting";
import { PageEditor } from "./PageEditor";
import "./publish.css";
import { ReportForm } from "./ReportForm";

const TABS = [
  ["page", "Public page"],
  ["report", "Report"],
] as const;

export function PublishPage() {
  const { params } = route.value;
  const request = useTables();
  // The tables are loaded again after each write, and a failure of that must not discard a draft.
  const last = useRef(request.data);
  const tables = (last.current = request.data ?? last.current);
  const networks = networksOf(tables ?? []);
  const network =
    tables?.find(({ name }) => name === params.table)?.network ?? networks.find((it) => it.has_sensors) ?? networks[0];
  const table = network?.name;
  const [acceptances, setAcceptances] = useState(0);
  const sites = useRequest(table ?? null, (signal) => loadSites(table!, signal), acceptances);
  const onAccept = () => setAcceptances(acceptances + 1);
  if (!tables) return <Pending request={request} what="the tables" />;
  if (!table) {
    return (
      <Empty icon={Globe} title="There is nothing to publish yet">
        <a href={href("sensors")}>Add a sensor</a>
      </Empty>
    );
  }
  const tab = params.tab === "report" ? "report" : "page";
  const props = { table, sites: sites.data ?? [] };
  return (
    <>
      <section class="card publish-tabs" aria-label="Subject">
        <div class="row">
          <Segmented label="Tab" value={tab} options={TABS} onChange={(tab) => setParams({ tab })} />
          {networks.length > 1 && (
            <Select
              label="Table"
              value={table}
              options={networks.map(({ name }) => name)}
              onChange={(table) => setParams({ table })}
            />
          )}
          <JurisdictionSelect network={network!} />
        </div>
      </section>
      <Waiting {...props} onAccept={onAccept} />
      {tab === "report" && <ReportForm key={table} {...props} />}
      {tab === "page" &&
        (mayTend.value ? (
          <PageEditor key={table} {...props} index={network!.index} isLoaded={!!sites.data} onAccept={onAccept} />
        ) : (
          <OperatorHint action="edit the public page" />
        ))}
    </>
  );
}
