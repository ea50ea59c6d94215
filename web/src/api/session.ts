// Obtains the operator session from the link that `overlay console` prints.

import { replaceHash } from "../lib/router";
import { hasAccessToken, isUnauthenticated, request, role, sessionToken } from "./http";

/** Accepts the token in the address bar, now and later. `onInvalid` is called if the node rejects one. */
export function startSession(onInvalid: (error: Error) => void) {
  void takeToken(onInvalid);
  // Pasting the link into an open console changes only the fragment.
  addEventListener("hashchange", () => void takeToken(onInvalid));
}

/** Asks the node whether the stored token is valid, and forgets it if not. */
export async function verifySession() {
  const token = sessionToken.value;
  if (!token) return;
  try {
    role.value = (await request("GET", "session")).headers.get("overlay-role") ?? "read";
  } catch (error) {
    // After any other failure, the token is verified again when the event stream reconnects.
    if (isUnauthenticated(error) && sessionToken.value === token) sessionToken.value = "";
  }
}

/** Returns the address of another node's console, with the operator session. Access tokens are kept out of links. */
export function consoleUrl(address: string): string {
  const fragment = sessionToken.value && !hasAccessToken.value ? `#session=${sessionToken.value}` : "";
  return `${location.protocol}//${address}/${fragment}`;
}

/** Moves a token from the address bar to storage, so that it is not projected or shared by accident. */
async function takeToken(onInvalid: (error: Error) => void) {
  const token = /^#session=([\x21-\x7e]+)$/.exec(location.hash)?.[1];
  if (!token) return;
  const previous = sessionToken.value;
  sessionToken.value = token;
  replaceHash("", "#/");
  await verifySession();
  if (sessionToken.value) return;
  onInvalid(new Error("This link is invalid or has expired. Run overlay console for a new one."));
  sessionToken.value = previous;
  await verifySession();
}
