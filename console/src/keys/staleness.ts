// Finds out whether the serving member's keys may be out of date.
import { call } from "../api/client";
import { isKind } from "../api/errors";
import { usePoll } from "../lib/poll";
import type { Key } from "./key";
import { hasReason, LEARNER } from "./reads";

export type Staleness = "no quorum" | "learner" | null;

const PROBE_MILLIS = 3000;

/** Keeps trying a linearizable read of a key that the user may read. */
export function useStaleness(key: Key | undefined): Staleness {
  const probe = async (signal: AbortSignal): Promise<Staleness> => {
    if (key === undefined) return null;
    try {
      await call("kv/range", { key: btoa(key), count_only: true }, { signal, timeoutMillis: PROBE_MILLIS });
      return null;
    } catch (error) {
      if (hasReason(error, LEARNER)) return "learner";
      if (isKind(error, "timeout") || hasReason(error, "no leader")) return "no quorum";
      // The shell and the other reads report the rest.
      return null;
    }
  };
  return usePoll(probe, [key], PROBE_MILLIS).data ?? null;
}
