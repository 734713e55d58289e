// Keeps the members' samples while the page is open, and turns them into the lines of charts.
import type { Int64 } from "../api/types";
import { labelOf, type MemberState, type Overview, type Sample } from "./overview";

/** How far back a member's samples go. */
export const HISTORY_SECONDS = 1800;

/** Covers a late sample, and clocks that differ a little. */
const OVERLAP_SECONDS = 15;

/** Each member's samples by their time. A member that is down keeps those that have arrived. */
export type Samples = ReadonlyMap<Int64, ReadonlyMap<number, Sample>>;

export function merge(known: Samples, overview: Overview): Samples {
  const oldest = Number(overview.unix_seconds) - HISTORY_SECONDS;
  const merged = (member: MemberState) => {
    const fresh = (member.report?.samples ?? []).map((one) => [Number(one.unix_seconds), one] as const);
    return new Map([...(known.get(member.id) ?? []), ...fresh].filter(([time]) => time >= oldest));
  };
  return new Map(overview.members?.map((member) => [member.id, merged(member)]));
}

/** How many seconds of samples to ask for. After a member was silent, that is all of them. */
export function secondsMissing(recent: readonly Overview[], secondsSinceLast: number): number {
  const [before, last] = [recent.at(-2), recent.at(-1)];
  if (!last) return HISTORY_SECONDS;
  const reported = (overview: Overview, id: Int64) =>
    overview.members?.some((one) => one.id === id && one.report);
  const returned = before && last.members?.some(({ id, report }) => report && !reported(before, id));
  return returned
    ? HISTORY_SECONDS
    : Math.min(HISTORY_SECONDS, Math.ceil(secondsSinceLast) + OVERLAP_SECONDS);
}

/** The ends of the periods in a window. The newest is left out for a second, until all members have sampled it. */
export function timesOf({ unix_seconds, sample_seconds: step }: Overview, windowSeconds: number): number[] {
  const [last, count] = [Math.floor((Number(unix_seconds) - 1) / step) * step, windowSeconds / step];
  return Array.from({ length: count }, (_, index) => last - (count - 1 - index) * step);
}

export interface Line {
  label: string;
  /** A variable of the theme. */
  color: string;
  /** One for each time; null where there is none. */
  values: (number | null)[];
  /** What the legend shows for null. */
  absent?: string;
}

const sum = (values: number[]) => values.reduce((total, value) => total + value);
const most = (values: number[]) => Math.max(...values);

/** Rates add up. Percentiles don't, so those of several members are the slowest one's. */
export function linesOf(samples: Samples, members: readonly MemberState[], times: readonly number[]) {
  const values = (of: readonly MemberState[], pick: (sample: Sample) => number | undefined, combine = most) =>
    times.map((time) => {
      const found = of
        .flatMap(({ id }) => samples.get(id)?.get(time) ?? [])
        .flatMap((one) => pick(one) ?? []);
      return found.length > 0 ? combine(found) : null;
    });
  const percentiles = (kind: "requests" | "fsync"): Line[] => [
    { label: "Median", color: "--chart-1", values: values(members, (one) => one[kind]?.median_seconds) },
    {
      label: "99th percentile",
      color: "--chart-2",
      values: values(members, (one) => one[kind]?.p99_seconds),
    },
  ];
  const requests: Line[] = [
    { label: "Reads", color: "--chart-1", values: values(members, (one) => one.reads ?? 0, sum) },
    { label: "Writes", color: "--chart-2", values: values(members, (one) => one.writes ?? 0, sum) },
    {
      label: "Failed",
      color: "--danger",
      absent: "0",
      values: values(members, (one) => one.failures || undefined, sum),
    },
  ];
  const ofMember = (member: MemberState, index: number): Line => ({
    label: labelOf(member),
    color: `--chart-${(index % 8) + 1}`,
    values: values([member], (one) => one.fsync?.p99_seconds),
  });
  const fsync = members.length > 1 ? members.map(ofMember) : percentiles("fsync");
  return { requests, latency: percentiles("requests"), fsync };
}
