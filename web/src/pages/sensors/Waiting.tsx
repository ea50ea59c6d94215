// Names the sites that wait for the public list, and accepts some or all of them.

import { useState } from "preact/hooks";
import { mayTend } from "../../api/http";
import { count } from "../../lib/format";
import { ActionDialog } from "../../ui/ActionDialog";
import { Notice } from "../../ui/content";
import { Button, Checkbox } from "../../ui/controls";
import { accept, isWaiting, siteLabel, type Site } from "./sites";

/** Shows nothing before the first publication, which accepts the sites itself. */
export function Waiting({ table, sites, onAccept }: { table: string; sites: Site[]; onAccept: () => void }) {
  // The dialog keeps the sites that it has shown, even if more arrive.
  const [offered, setOffered] = useState<Site[]>();
  const waiting = sites.filter((site) => site.has_list && isWaiting(site));
  return (
    <>
      {waiting.length > 0 && (
        <Notice tone="warn">
          Not public yet: {count(waiting.length, "new site")}.{" "}
          {mayTend.value && <Button onClick={() => setOffered(waiting)}>Review</Button>}
        </Notice>
      )}
      {offered && <AcceptDialog {...{ table, onAccept }} sites={offered} onClose={() => setOffered(undefined)} />}
    </>
  );
}

function AcceptDialog(props: { table: string; sites: Site[]; onAccept: () => void; onClose: () => void }) {
  const [chosen, setChosen] = useState(props.sites);
  async function save() {
    await accept(props.table, chosen);
    props.onAccept();
    return `Accepted ${count(chosen.length, "site")}.`;
  }
  return (
    <ActionDialog
      title="Make these sites public?"
      action="Accept"
      kind="primary"
      disabled={chosen.length === 0}
      onSubmit={save}
      onClose={props.onClose}
    >
      {props.sites.map((site) => (
        <Checkbox
          key={site.site_id}
          label={siteLabel(site)}
          checked={chosen.includes(site)}
          onChange={(isChosen) => setChosen(isChosen ? [...chosen, site] : chosen.filter((it) => it !== site))}
        />
      ))}
    </ActionDialog>
  );
}
