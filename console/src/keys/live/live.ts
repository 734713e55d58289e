// Keeps the tree, the open key and the list of changes up to date, with the page's only stream.
import { useEffect, useMemo, useRef, useState } from "preact/hooks";
import { stream } from "../../api/client";
import { useVisible } from "../../lib/poll";
import type { Key } from "../key";
import { covers, keySpan, type Span, union } from "../spans";
import type { Tree } from "../tree/tree";
import { type Change, Feed, type Gap, type Report } from "./feed";

export const CHANGES_MAX = 200;
const RENDER_MILLIS = 300;
/** After one flood the watch skips ahead. Another within this time pauses it. */
const FLOODS_APART_MILLIS = 30_000;

interface State {
  /** The newest first. `at` is when the page got it. */
  changes: (Change & { at: number })[];
  status: "connecting" | "live" | "broken";
  error?: Error;
  gap?: Gap;
  paused?: "by the user" | "by a flood";
  /** Grows when the open key may have changed. */
  keyChanges: number;
}

export interface Live extends State {
  setPaused: (paused: boolean) => void;
}

const START: State = { changes: [], status: "connecting", keyChanges: 0 };

/** `scope` is what the tree shows. `key` is the open key, if the user may read it. */
export function useLive(tree: Tree, scope: readonly Span[], key: Key | undefined): Live {
  const [state, setState] = useState(START);
  const update = (change: Partial<State>) => setState((old) => ({ ...old, ...change }));
  useEffect(() => update({ changes: [], gap: undefined, paused: undefined }), [tree]);

  const pending = useRef<Change[]>([]);
  const lastFlood = useRef(0);
  const flush = () => {
    const all = pending.current.splice(0);
    const inScope = all.filter((change) => covers(scope, keySpan(change.key)));
    tree.touch(inScope.filter(({ kind }) => kind !== "changed").map((change) => change.key));
    const added = inScope.slice(-CHANGES_MAX).map((change) => ({ ...change, at: Date.now() }));
    setState((old) => ({
      ...old,
      changes: [...added, ...old.changes]
        .sort((a, b) => Number(b.revision - a.revision))
        .slice(0, CHANGES_MAX),
      keyChanges: old.keyChanges + Number(all.some((change) => change.key === key)),
    }));
  };
  const handle = (report: Report) => {
    if (report.type === "changes") {
      if (pending.current.length === 0) setTimeout(() => latest.current.flush(), RENDER_MILLIS);
      pending.current = pending.current.concat(report.changes);
    } else if (report.type === "connected") {
      if (report.from !== undefined && !state.paused) tree.followFrom(report.from);
      setState((old) => ({ ...old, status: "live", error: undefined, keyChanges: old.keyChanges + 1 }));
    } else if (report.type === "broken") update({ status: "broken", error: report.error });
    else {
      update({ gap: report.gap });
      if (report.gap === "rewound") tree.refresh();
      if (report.gap !== "flood") return;
      if (Date.now() - lastFlood.current < FLOODS_APART_MILLIS) update({ paused: "by a flood" });
      lastFlood.current = Date.now();
    }
  };
  const latest = useRef({ handle, flush });
  latest.current = { handle, flush };

  const spans = union([...(state.paused ? [] : scope), ...(key === undefined ? [] : [keySpan(key)])]);
  const feed = useMemo(
    () =>
      new Feed(
        spans,
        (requests, signal) => stream("watch", requests, signal),
        (report) => latest.current.handle(report),
      ),
    [tree, state.paused, JSON.stringify(spans)],
  );
  const visible = useVisible();
  useEffect(() => {
    const abort = new AbortController();
    if (visible) void feed.run(abort.signal);
    return () => abort.abort();
  }, [feed, visible]);

  return {
    ...state,
    setPaused: (paused) => update({ paused: paused ? "by the user" : undefined, gap: undefined }),
  };
}
