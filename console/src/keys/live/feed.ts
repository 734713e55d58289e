// Follows the changes to some spans over one stream, and goes on where it broke off.
import { asError } from "../../api/errors";
import type { Header, Int64 } from "../../api/types";
import type { Key } from "../key";
import { COMPACTED, hasReason, type KeyEvent, revisionOf } from "../reads";
import { rangeOf, type Span } from "../spans";

export interface WatchResponse {
  header?: Header;
  watch_id?: Int64;
  created?: boolean;
  canceled?: boolean;
  compact_revision?: Int64;
  events?: KeyEvent[];
}

export interface Change {
  key: Key;
  revision: bigint;
  kind: "created" | "changed" | "deleted";
  bytes: number;
}

/** Why changes were missed. */
export type Gap = "compacted" | "flood" | "rewound";

export type Report =
  /** `from` is the revision after which changes follow, unless they follow those reported before. */
  | { type: "connected"; from?: bigint }
  | { type: "changes"; changes: Change[] }
  | { type: "gap"; gap: Gap }
  | { type: "broken"; error?: Error };

export type OpenWatch = (requests: object[], signal: AbortSignal) => AsyncIterable<WatchResponse>;

/** More than this in a window is more than a page should parse, and than a member should send for it. */
export const FLOOD = { millis: 5000, events: 10_000, bytes: 32 << 20 };

/** How often in a row the member may be behind what was seen. One that has just started soon catches up. */
export const BEHIND_MAX = 10;

function changeOf({ type, kv }: KeyEvent): Change {
  const value = kv.value ?? "";
  const padding = value.endsWith("==") ? 2 : value.endsWith("=") ? 1 : 0;
  return {
    key: atob(kv.key ?? ""),
    revision: BigInt(kv.mod_revision ?? 0),
    kind: type === "DELETE" ? "deleted" : kv.version === "1" ? "created" : "changed",
    bytes: (value.length / 4) * 3 - padding,
  };
}

export class Feed {
  /** For each span, the revision up to which its changes are reported. */
  private readonly seen = new Map<number, bigint>();
  private behind = 0;

  constructor(
    private readonly spans: readonly Span[],
    private readonly open: OpenWatch,
    private readonly report: (report: Report) => void,
    private readonly retryMillis = 1000,
  ) {}

  /** Runs until the signal aborts it. A later call resumes. */
  async run(signal: AbortSignal): Promise<void> {
    while (!signal.aborted && this.spans.length > 0) {
      const end = await this.follow(signal).catch((error: unknown) =>
        hasReason(error, COMPACTED) ? "compacted" : asError(error),
      );
      if (signal.aborted) return;
      if (typeof end === "string") this.seen.clear();
      this.report(typeof end === "string" ? { type: "gap", gap: end } : { type: "broken", error: end });
      await new Promise((resolve) => setTimeout(resolve, this.retryMillis));
    }
  }

  private async follow(signal: AbortSignal): Promise<Gap | undefined> {
    const requests = this.spans.map((span, index) => {
      const seen = this.seen.get(index + 1);
      const start_revision = seen === undefined ? 0n : seen + 1n;
      return {
        create_request: { ...rangeOf(span), watch_id: index + 1, start_revision, progress_notify: true },
      };
    });
    let load = { since: 0, events: 0, bytes: 0 };
    for await (const response of this.open(requests, signal)) {
      if (response.compact_revision) return "compacted";
      if (response.canceled) return undefined;
      const [id, revision] = [Number(response.watch_id), revisionOf(response)];
      const seen = this.seen.get(id);
      if (response.created) {
        if (seen !== undefined && revision < seen) return ++this.behind > BEHIND_MAX ? "rewound" : undefined;
        this.behind = 0;
        this.seen.set(id, seen ?? revision);
        this.report({ type: "connected", from: seen === undefined ? revision : undefined });
        continue;
      }
      const changes = (response.events ?? []).map(changeOf);
      // A response without events says that there are none up to its revision.
      this.seen.set(id, changes.at(-1)?.revision ?? (seen && seen > revision ? seen : revision));
      this.report({ type: "changes", changes });

      if (Date.now() - load.since > FLOOD.millis) load = { since: Date.now(), events: 0, bytes: 0 };
      load.events += changes.length;
      load.bytes += changes.reduce((sum, change) => sum + change.bytes, 0);
      if (load.events > FLOOD.events || load.bytes > FLOOD.bytes) return "flood";
    }
    return undefined;
  }
}
