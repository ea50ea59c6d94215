// Signals whose values persist in the browser.

import { signal, type Signal } from "@preact/signals";

/** Returns a signal that is saved in local storage. If storage is disabled or full, it lasts until the page closes. */
export function stored<T>(name: string, initial: T): Signal<T> {
  const key = `overlay.${name}`;
  const state = signal<T>(attempt(() => JSON.parse(localStorage.getItem(key) ?? "null")) ?? initial);
  state.subscribe((value) =>
    attempt(() =>
      value === initial ? localStorage.removeItem(key) : localStorage.setItem(key, JSON.stringify(value)),
    ),
  );
  return state;
}

function attempt<T>(action: () => T): T | undefined {
  try {
    return action();
  } catch {
    return undefined;
  }
}
