// Invites, lists and removes people, and signs in further devices of the present one.

import { Smartphone, Trash2, UserPlus } from "lucide-preact";
import { useState } from "preact/hooks";
import { getJson, isOperator, postJson, request } from "../../api/http";
import { localTime } from "../../api/timeZone";
import { count } from "../../lib/format";
import { useRequest } from "../../lib/hooks";
import { useTicks } from "../../lib/refresh";
import { ActionDialog } from "../../ui/ActionDialog";
import { Card, Pending, ScrollTable } from "../../ui/content";
import { Button, Select } from "../../ui/controls";
import { CopyField } from "../../ui/form";
import { report } from "../../ui/toast";

const REFRESH_MS = 3000;
const ROLES = {
  caretaker: ["Caretaker", "Tends sensors, alerts and the public page. Cannot change or delete readings."],
  read: ["Reader", "Changes nothing."],
  write: ["Editor", "Imports, changes and deletes readings."],
  admin: ["Administrator", "Can do everything, including deleting readings and removing you."],
} as const;
type Role = keyof typeof ROLES;

/** The response of `/api/v1/people`. */
type Reply = { people: Person[]; secret: string | null; public_url: string | null };
type Person = { name: string; role: Role; sign_ins: number; invited_until_s: number | null; is_caller: boolean };
type Link = { url: string; advice: string };

export function People() {
  const version = useTicks(REFRESH_MS);
  const list = useRequest(isOperator.value ? "people" : null, (signal) => getJson<Reply>("people", signal), version);
  const [isInviting, setInviting] = useState(false);
  const [link, setLink] = useState<Link>();
  const [removing, setRemoving] = useState("");
  // A node without TLS has no tokens for people.
  if (location.protocol !== "https:") return null;

  const self = list.data?.people.find((person) => person.is_caller);
  async function inviteSelf() {
    const url = linkOf(await postJson<Reply>("own-invitation", {}));
    setLink({ url, advice: "Open this link on your other device. It works once, within an hour." });
    return "Created the link.";
  }
  async function remove(name = removing) {
    await request("DELETE", "people", { body: name });
    setLink(undefined);
    return name === self?.name ? "Only this browser is signed in now." : `Removed ${name}.`;
  }
  const dialog = {
    title: `Remove ${removing}`,
    action: "Remove",
    onSubmit: () => remove(),
    onClose: () => setRemoving(""),
  };
  return (
    <Card title="People">
      <div class="body">
        <div class="fields">
          <Button icon={UserPlus} kind="primary" isAllowed={isOperator.value} onClick={() => setInviting(true)}>
            Invite a person
          </Button>
          <Button icon={Smartphone} onClick={() => report(inviteSelf)}>
            Sign in another device
          </Button>
          {self && (self.sign_ins > 1 || self.invited_until_s) && (
            <Button onClick={() => report(() => remove(self.name))}>Sign out my other devices</Button>
          )}
        </div>
        {link && <LinkField {...link} />}
      </div>
      {isOperator.value && !list.data && <Pending request={list} what="the people" />}
      {list.data && (
        <ScrollTable label="List of people" names={["Remove", "Name", "Role", "Signed in", "Link expires"]}>
          {list.data.people.map(({ name, role, sign_ins, invited_until_s, is_caller }) => (
            <tr key={name}>
              <td>
                {!is_caller && (
                  <Button icon={Trash2} label={`Remove ${name}`} kind="quiet" onClick={() => setRemoving(name)} />
                )}
              </td>
              <td>{is_caller ? `${name} (you)` : name}</td>
              <td>{ROLES[role][0]}</td>
              <td>{sign_ins > 0 ? count(sign_ins, "time") : "Not yet"}</td>
              <td>{invited_until_s && localTime(invited_until_s * 1000)}</td>
            </tr>
          ))}
        </ScrollTable>
      )}
      {isInviting && <InviteDialog onInvite={setLink} onClose={() => setInviting(false)} />}
      {removing && (
        <ActionDialog kind="danger" {...dialog}>
          This signs them out everywhere, and cancels their links. The sensors and alerts that they added stay.
        </ActionDialog>
      )}
    </Card>
  );
}

function InviteDialog({ onInvite, onClose }: { onInvite: (link: Link) => void; onClose: () => void }) {
  const [name, setName] = useState("");
  const [role, setRole] = useState<Role>("caretaker");
  async function invite() {
    const url = linkOf(await postJson<Reply>("people", { body: JSON.stringify({ name, role }) }));
    onInvite({ url, advice: `Send this link to ${name} only. It works once, within 7 days.` });
    return `Created a link for ${name}.`;
  }
  const options = Object.entries(ROLES).map(([value, [label]]) => [value as Role, label] as const);
  return (
    <ActionDialog title="Invite a person" action="Create link" kind="primary" onSubmit={invite} onClose={onClose}>
      <label class="field">
        <span>Name</span>
        <input required maxLength={64} onInput={(event) => setName(event.currentTarget.value.trim())} />
      </label>
      <Select label="Role" value={role} options={options} onChange={(it) => setRole(it)} />
      <p class="hint">{ROLES[role][1]} Every role sees all readings, and the positions of private sites.</p>
    </ActionDialog>
  );
}

function LinkField({ url, advice }: Link) {
  return (
    <>
      <CopyField label="Invitation link" value={url} />
      <p class="hint">{advice}</p>
    </>
  );
}

function linkOf({ public_url, secret }: Reply): string {
  return `${public_url ?? `${location.origin}/`}#invitation=${secret}`;
}
