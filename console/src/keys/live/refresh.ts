import { useEffect } from "preact/hooks";
import { type Polled, usePoll } from "../../lib/poll";

/** Loads again when `changes` has grown. A load under way ends first, or a busy key would never be shown. */
export function useRefreshed<T>(
  load: (signal: AbortSignal) => Promise<T>,
  deps: readonly unknown[],
  changes: number,
): Polled<T> {
  const polled = usePoll(async (signal) => ({ result: await load(signal), changes }), deps);
  const outdated = polled.data !== undefined && polled.data.changes !== changes;
  useEffect(() => void (outdated && polled.reload()), [polled.data, outdated]);
  return { ...polled, data: polled.data?.result };
}
