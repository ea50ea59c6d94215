// Sends requests to the node that serves the page, and turns failures into errors that can be shown to the user.

import { computed, signal } from "@preact/signals";
import { stored } from "../lib/stored";

/** An access token, the token of an operator session, or an empty string. */
export const sessionToken = stored("session", "");
/** The role that the node has confirmed for the token. */
export const role = signal("read");
/** Whether the token is restricted to some tables. The snapshot then has only those, and no nodes or queries. */
export const isRestricted = signal(false);
export const isOperator = computed(() => role.value === "admin");
/** Whether the role may change and remove rows and tables. */
export const mayWrite = computed(() => ["write", "admin"].includes(role.value));
/** Whether the role may manage devices, public pages and webhooks. */
export const mayTend = computed(() => ["caretaker", "admin"].includes(role.value));
/** Whether the role may change flags, sites, calibrations and alerts. */
export const mayAnnotate = computed(() => mayWrite.value || mayTend.value);
export const hasAccessToken = computed(() => sessionToken.value.startsWith("ovl_"));

/** A failed request. `reason` is a code from docs/reference/errors.md, if the node sent one. */
export class ApiError extends Error {
  constructor(
    message: string,
    readonly reason?: string,
  ) {
    super(message);
  }
}

/** Returns whether a request failed because its token has too few permissions. */
export function isForbidden(error: unknown): boolean {
  return (error as ApiError | null)?.reason === "FORBIDDEN";
}

/** Returns whether a request failed because its token is missing or invalid. */
export function isUnauthenticated(error: unknown): boolean {
  return ["CLUSTER_KEY", "ACCESS_TOKEN"].includes((error as ApiError | null)?.reason ?? "");
}

export interface RequestOptions {
  /** Empty and undefined values are omitted. An array repeats the parameter. */
  params?: Record<string, string | number | boolean | string[] | undefined>;
  body?: string | Blob;
  signal?: AbortSignal;
}

export async function getJson<T>(path: string, signal?: AbortSignal): Promise<T> {
  return (await request("GET", path, { signal })).json();
}

export async function postJson<T>(path: string, options: RequestOptions): Promise<T> {
  return (await request("POST", path, options)).json();
}

/** Requests `/api/v1/PATH`. Throws an `ApiError` unless the status is 2xx or the caller aborts. */
export async function request(
  method: "GET" | "POST" | "PATCH" | "DELETE",
  path: string,
  options: RequestOptions = {},
): Promise<Response> {
  const { params = {}, body, signal } = options;
  const query = Object.entries(params)
    .flatMap(([name, values]) => [values ?? ""].flat().map((value) => [name, String(value)] as const))
    .filter(([, value]) => value !== "")
    .map(([name, value]) => `${name}=${encodeURIComponent(value)}`)
    .join("&");
  // This header proves that the request is same-origin where browsers omit Sec-Fetch-Site.
  const headers = new Headers({ "x-requested-with": "overlay" });
  if (hasAccessToken.peek()) headers.set("authorization", `Bearer ${sessionToken.peek()}`);
  else if (sessionToken.peek()) headers.set("overlay-session", sessionToken.peek());
  // Browsers guess the type of a file from its name. The node detects it from the content.
  if (body instanceof Blob) headers.set("content-type", "application/octet-stream");

  const response = await fetch(`/api/v1/${path}${query && `?${query}`}`, { method, headers, body, signal }).catch(
    (error: unknown) => {
      throw signal?.aborted
        ? error
        : new ApiError(`No response from ${location.host}. Check that the node is running.`);
    },
  );
  if (response.ok) return response;

  const error = (await response.json().catch(() => null))?.error;
  if (isUnauthenticated(error)) role.value = "read";
  throw new ApiError(error?.message ?? `The request failed with HTTP status ${response.status}.`, error?.reason);
}
