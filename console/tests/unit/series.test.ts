import { expect, test } from "@playwright/test";
import type { Overview, Sample } from "../../src/cluster/overview";
import { HISTORY_SECONDS, linesOf, merge, secondsMissing, timesOf } from "../../src/cluster/series";

/** Members 1, 2, … with their samples; one without any does not respond. */
function overview(now: number, ...samples: (Sample[] | undefined)[]): Overview {
  const members = samples.map((own, index) => ({ id: String(index + 1), report: own && { samples: own } }));
  return { unix_seconds: String(now), sample_seconds: 5, members };
}

const at = (time: number, reads: number, p99_seconds?: number): Sample => ({
  unix_seconds: String(time),
  reads,
  requests: p99_seconds ? { p99_seconds } : undefined,
});

test("rates add up, latency is the slowest member's, and a member that is down keeps its samples", () => {
  const first = overview(11, [at(5, 1, 0.1), at(10, 2)], [at(5, 10, 0.3), at(10, 20)]);
  const second = overview(21, [at(10, 2), at(20, 4, 0.2)], undefined);
  const times = timesOf(second, 20);
  expect(times).toEqual([5, 10, 15, 20]);
  const samples = merge(merge(new Map(), first), second);
  const { requests, latency, fsync } = linesOf(samples, second.members ?? [], times);
  expect(requests.map((line) => line.values)).toEqual([
    [11, 22, null, 4],
    [0, 0, null, 0],
    [null, null, null, null],
  ]);
  expect(latency[1]?.values).toEqual([0.3, null, null, 0.2]);
  expect(fsync.map((line) => line.label)).toEqual(["1", "2"]);

  const later = merge(samples, overview(HISTORY_SECONDS + 15, []));
  expect([...later].map(([id, own]) => [id, [...own.keys()]])).toEqual([["1", [20]]]);
});

test("only missing samples are asked for", () => {
  const [both, one] = [overview(0, [], []), overview(0, [], undefined)];
  expect(secondsMissing([], 0)).toBe(HISTORY_SECONDS);
  expect(secondsMissing([both], 2)).toBe(17);
  expect(secondsMissing([both, one], 600)).toBe(615);
  expect(secondsMissing([one, both], 2)).toBe(HISTORY_SECONDS);
  expect(secondsMissing([both, both], 1e9)).toBe(HISTORY_SECONDS);
});
