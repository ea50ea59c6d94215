// Keeps the current page and its parameters in the URL fragment, as in `#/sql?q=SELECT+1`.

import { signal } from "@preact/signals";

type Params = Record<string, string | undefined>;

/** `page` is empty at `#/`, where the shell chooses one. */
export const route = signal(parse());
addEventListener("hashchange", () => (route.value = parse()));

export function href(page: string, params: Params = {}): string {
  const entries = Object.entries(params).filter((entry): entry is [string, string] => entry[1] !== undefined);
  return `#/${page}${entries.length > 0 ? `?${new URLSearchParams(entries)}` : ""}`;
}

/** Changes parameters of the current page. An undefined value removes the parameter. */
export function setParams(params: Params) {
  replaceHash(route.value.page, href(route.value.page, { ...route.value.params, ...params }));
}

/**
 * Navigates from `page` without adding to the browser's history, unless the user has left it. A timer or a response can
 * arrive between a change of the address and its event.
 */
export function replaceHash(page: string, hash: string) {
  if (parse().page === page) history.replaceState(null, "", hash);
  route.value = parse();
}

function parse(): { page: string; params: Params } {
  const [, page, query] = /^#\/([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  return { page: page ?? "", params: Object.fromEntries(new URLSearchParams(query)) };
}
