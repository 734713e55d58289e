// Loads data for a component, once or again and again.
import { useCallback, useEffect, useMemo, useState } from "preact/hooks";
import { signIns } from "../api/credentials";
import { asError } from "../api/errors";
import { useStore } from "./store";

export interface Polled<T> {
  /** The last result for the present dependencies. It stays when a later attempt fails. */
  data: T | undefined;
  /** Why the last attempt failed. */
  error: Error | undefined;
  /** Loads again now, as after a change. */
  reload: () => void;
}

const RETRY_MILLIS = 2000;

/** Whether the tab is shown. A hidden one should close its streams: a browser has six connections for all tabs. */
export function useVisible(): boolean {
  const [visible, setVisible] = useState(!document.hidden);
  useEffect(() => {
    const update = () => setVisible(!document.hidden);
    document.addEventListener("visibilitychange", update);
    return () => document.removeEventListener("visibilitychange", update);
  }, []);
  return visible;
}

/**
 * Calls `load` when `deps` change, and `everyMillis` after each result. Without that period it loads again only
 * after a transient error, a sign-in, or a return to the tab. A hidden tab loads nothing.
 */
export function usePoll<T>(
  load: (signal: AbortSignal) => Promise<T>,
  deps: readonly unknown[],
  everyMillis?: number,
): Polled<T> {
  const subject = useMemo(() => ({}), deps);
  const [state, setState] = useState<{ subject?: object; data?: T; error?: Error }>({});
  const [reloads, setReloads] = useState(0);
  const visible = useVisible();
  const signedIn = useStore(signIns);

  useEffect(() => {
    if (!visible) return undefined;
    const abort = new AbortController();
    let timer: ReturnType<typeof setTimeout> | undefined;
    const run = async () => {
      let pause = everyMillis;
      try {
        const data = await load(abort.signal);
        if (abort.signal.aborted) return;
        setState({ subject, data });
      } catch (thrown) {
        if (abort.signal.aborted) return;
        const error = asError(thrown);
        setState((old) => ({ subject, data: old.subject === subject ? old.data : undefined, error }));
        if ("transient" in error && error.transient) pause ??= RETRY_MILLIS;
      }
      if (pause !== undefined) timer = setTimeout(() => void run(), pause);
    };
    void run();
    return () => {
      abort.abort();
      clearTimeout(timer);
    };
  }, [subject, reloads, visible, signedIn, everyMillis]);

  const reload = useCallback(() => setReloads((count) => count + 1), []);
  const { data, error } = state.subject === subject ? state : {};
  return { data, error, reload };
}
