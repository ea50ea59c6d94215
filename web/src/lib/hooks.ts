// Hooks for loading data and measuring elements.

import type { RefObject } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

/** Neither field is set while the first request is in progress. */
export interface Loaded<T> {
  data?: T;
  error?: Error;
}

/**
 * Loads the data that `key` identifies, or nothing if it is null. A new key aborts the request and discards the data.
 * A new `version` loads it again, after the request in progress, and keeps the old data until then.
 */
export function useRequest<T>(
  key: string | null,
  load: (signal: AbortSignal) => Promise<T>,
  version?: unknown,
): Loaded<T> {
  const [state, setState] = useState<Loaded<T> & { key?: string; version?: unknown }>({});
  const [requested, setRequested] = useState(version);
  const isSettled = state.key === key && state.version === requested;
  useEffect(() => {
    if (isSettled) setRequested(() => version);
  }, [isSettled, version]);
  useEffect(() => {
    if (key === null) return setState({});
    const controller = new AbortController();
    const settle = (outcome: Loaded<T>) =>
      controller.signal.aborted || setState({ ...outcome, key, version: requested });
    load(controller.signal).then(
      (data) => settle({ data }),
      (error) => settle({ error }),
    );
    return () => controller.abort();
  }, [key, requested]);
  return state.key === key ? state : {};
}

export interface Size {
  width: number;
  height: number;
}

/** Returns a reference to attach to an element, and the size of that element without its scroll bars. */
export function useSize<E extends HTMLElement>(): [RefObject<E | null>, Size] {
  const ref = useRef<E | null>(null);
  const [size, setSize] = useState({ width: 0, height: 0 });
  useLayoutEffect(() => {
    const element = ref.current!;
    const observer = new ResizeObserver(() => setSize({ width: element.clientWidth, height: element.clientHeight }));
    observer.observe(element);
    return () => observer.disconnect();
  }, []);
  return [ref, size];
}
