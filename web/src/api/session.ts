// Obtains the operator session from the link that `overlay console` prints.

import { replaceHash } from "../lib/router";
import { ApiError, isOperator, request, sessionToken } from "./http";

export function startSession() {
  takeToken();
  // Pasting the link into an open console changes only the fragment.
  addEventListener("hashchange", () => takeToken() && void verifySession());
}

/** Asks the node whether the stored token is valid, and forgets it if not. */
export async function verifySession() {
  if (!sessionToken.value) return;
  try {
    await request("GET", "session");
    isOperator.value = true;
  } catch (error) {
    // After any other failure, the token is verified again when the event stream reconnects.
    if (error instanceof ApiError && error.reason === "CLUSTER_KEY") sessionToken.value = "";
  }
}

/** Returns the address of another node's console, with this session. */
export function consoleUrl(address: string): string {
  return `http://${address}/${sessionToken.value && `#session=${sessionToken.value}`}`;
}

/** Moves a token from the address bar to storage, so that it is not projected or shared by accident. */
function takeToken(): boolean {
  const token = /^#session=([\x21-\x7e]+)$/.exec(location.hash)?.[1];
  if (!token) return false;
  sessionToken.value = token;
  replaceHash("#/");
  return true;
}
