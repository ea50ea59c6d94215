// Asks for an access token, in a cluster with authentication. Leads visitors to the public pages instead.

import { KeyRound } from "lucide-preact";
import { useEffect } from "preact/hooks";
import { streamError } from "../api/cluster";
import { sessionToken } from "../api/http";
import { useRequest } from "../lib/hooks";
import { Empty, Loading, Notice } from "../ui/content";
import { Button } from "../ui/controls";

/** Stores a token, or with "" signs out. Reloading discards everything that the previous token has loaded. */
export function switchToken(token: string) {
  sessionToken.value = token;
  location.reload();
}

/** Asks first, because an invited person has no way back without a new link. */
export function signOut() {
  if (confirm("Sign out? To sign in again, you will need a new link or a token.")) switchToken("");
}

async function loadPublicPages(signal: AbortSignal): Promise<{ title: string; path: string }[]> {
  const response = await fetch("/api/v1/public", { signal });
  const pages: { table: string; title: string }[] = response.ok ? await response.json() : [];
  return pages.map(({ table, title }) => ({ title, path: `/public/${encodeURIComponent(table)}` }));
}

export function SignIn() {
  const { data: pages, error } = useRequest("public pages", loadPublicPages);
  // The node cannot redirect, because it sees neither the fragment of a link to the console nor a stored token.
  const isVisitor = !location.hash && !sessionToken.value;
  const destination = isVisitor && pages?.length === 1 ? pages[0]!.path : undefined;
  useEffect(() => {
    if (destination) location.replace(destination + location.search);
  }, [destination]);
  if (destination || (isVisitor && !pages && !error)) return <Loading />;

  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    switchToken(String(new FormData(event.target as HTMLFormElement).get("token")).trim());
  };
  return (
    <form class="sign-in" onSubmit={submit}>
      {pages?.map(({ title, path }) => (
        <a key={path} class="button" href={path}>
          {title}
        </a>
      ))}
      <Empty icon={KeyRound} title="Sign in to this cluster">
        <span>
          Ask an administrator for an invitation link, or enter a token, such as the one in <code>admin.token</code>.
        </span>
      </Empty>
      {sessionToken.value && <Notice tone="bad">Not signed in: {streamError.value?.message}.</Notice>}
      <label class="field">
        <span>Access token</span>
        <input name="token" type="password" required pattern="\s*ovl_[0-9a-f]{64}\s*" placeholder="ovl_…" autoFocus />
      </label>
      <Button kind="primary">Sign in</Button>
    </form>
  );
}
