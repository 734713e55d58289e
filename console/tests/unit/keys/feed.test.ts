import { expect, test } from "@playwright/test";
import { unreachable } from "../../../src/api/errors";
import { BEHIND_MAX, Feed, FLOOD, type Report, type WatchResponse } from "../../../src/keys/live/feed";
import { prefixSpan } from "../../../src/keys/spans";

const created = (watch_id: string, revision: string) => ({ watch_id, created: true, header: { revision } });
const put = (revision: string) => ({
  kv: { key: btoa("a"), value: btoa("1234"), mod_revision: revision, version: "2" },
});

/** Plays streams that each break at their end. Returns the reports, and where each stream's two watches began. */
async function play(...streams: WatchResponse[][]) {
  const abort = new AbortController();
  const reports: Report[] = [];
  const starts: number[][] = [];
  async function* open(requests: object[]) {
    starts.push(
      (requests as { create_request: { start_revision: bigint } }[]).map((request) =>
        Number(request.create_request.start_revision),
      ),
    );
    if (streams.length === 0) abort.abort();
    yield* await Promise.resolve(streams.shift() ?? []);
    throw unreachable();
  }
  await new Feed([prefixSpan("a"), prefixSpan("x")], open, (report) => reports.push(report), 0).run(
    abort.signal,
  );
  return { reports, starts };
}

test("each watch resumes after the last change that it brought", async () => {
  const { reports, starts } = await play(
    [created("1", "5"), created("2", "5"), { watch_id: "1", header: { revision: "9" }, events: [put("7")] }],
    [created("1", "20"), created("2", "20"), { watch_id: "2", header: { revision: "21" } }],
  );
  expect(starts).toEqual([
    [0, 0],
    [8, 6],
    [8, 22],
  ]);
  expect(reports).toContainEqual({
    type: "changes",
    changes: [{ key: "a", revision: 7n, kind: "changed", bytes: 4 }],
  });
  expect(reports.flatMap((report) => (report.type === "connected" ? [report.from] : []))).toEqual([
    5n,
    5n,
    undefined,
    undefined,
  ]);
});

for (const [gap, response] of Object.entries<WatchResponse>({
  compacted: { watch_id: "1", canceled: true, compact_revision: "8" },
  rewound: created("1", "3"),
  flood: { watch_id: "1", events: Array.from({ length: FLOOD.events + 1 }, () => put("6")) },
})) {
  test(`it reports a gap and begins anew: ${gap}`, async () => {
    const later = Array.from({ length: gap === "rewound" ? BEHIND_MAX + 1 : 1 }, () => [response]);
    const { reports, starts } = await play([created("1", "5"), created("2", "5")], ...later);
    expect(reports.at(-1)).toEqual({ type: "gap", gap });
    expect(starts.at(-2)).toEqual([6, 6]);
    expect(starts.at(-1)).toEqual([0, 0]);
  });
}
