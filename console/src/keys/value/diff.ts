// The difference between two values, by lines.
import { diffArrays } from "diff";
import { bestFormat, contentOf, type Format, render } from "./formats";
import { hexDump, LINE_BYTES } from "./hex";

export type DiffRow =
  /** `parts` are the line's start, what differs from its counterpart, and its end. */
  | { kind: "same" | "removed" | "added"; parts: [string, string, string] }
  | { kind: "skipped"; lines: number };

const CONTEXT_LINES = 3;
/** With more, all between the first and the last changed line counts as replaced. */
const EDITS_MAX = 1000;
/** Of a larger binary value, only this much is compared. */
export const BINARY_BYTES_MAX = 64 << 10;

/** How many items at the start, and how many others at the end, two sequences share. */
function shared<T>(a: ArrayLike<T>, b: ArrayLike<T>): [number, number] {
  const most = Math.min(a.length, b.length);
  let [start, end] = [0, 0];
  while (start < most && a[start] === b[start]) start++;
  while (start + end < most && a[a.length - 1 - end] === b[b.length - 1 - end]) end++;
  return [start, end];
}

const isSecondHalf = (line: string, at: number) => /[\udc00-\udfff]/.test(line.charAt(at));

function rowsOf(kind: "same" | "removed" | "added", lines: string[], others: string[] = []): DiffRow[] {
  return lines.map((line, index) => {
    const other = others.length === lines.length ? others[index] : undefined;
    if (other === undefined) return { kind, parts: [line, "", ""] };
    const [start, end] = shared(line, other);
    // A surrogate pair stays whole.
    const from = start - Number(isSecondHalf(line, start));
    const to = line.length - end + Number(isSecondHalf(line, line.length - end));
    return { kind, parts: [line.slice(0, from), line.slice(from, to), line.slice(to)] };
  });
}

function contextRows(lines: string[], head: number, tail: number): DiffRow[] {
  if (lines.length <= head + tail + 1) return rowsOf("same", lines);
  const skipped = { kind: "skipped", lines: lines.length - head - tail } as const;
  return [
    ...rowsOf("same", lines.slice(0, head)),
    skipped,
    ...rowsOf("same", lines.slice(lines.length - tail)),
  ];
}

export function diffLines(before: string[], after: string[]): DiffRow[] {
  const [start, end] = shared(before, after);
  const [old, fresh] = [before.slice(start, before.length - end), after.slice(start, after.length - end)];
  const runs = diffArrays(old, fresh, { maxEditLength: EDITS_MAX, timeout: 500 }) ?? [
    { value: old, removed: true, added: false },
    { value: fresh, removed: false, added: true },
  ];
  const middle = runs.flatMap((run, index) => {
    const [previous, next] = [runs[index - 1], runs[index + 1]];
    if (run.removed) return rowsOf("removed", run.value, next?.added ? next.value : []);
    if (run.added) return rowsOf("added", run.value, previous?.removed ? previous.value : []);
    return contextRows(run.value, CONTEXT_LINES, CONTEXT_LINES);
  });
  return [
    ...contextRows(before.slice(0, start), 0, CONTEXT_LINES),
    ...middle,
    ...contextRows(before.slice(before.length - end), CONTEXT_LINES, 0),
  ];
}

export interface Difference {
  format: Format;
  rows: DiffRow[];
  /** The rows cover only a part, from the first difference on. */
  partial?: boolean;
}

function diffPart(before: Uint8Array | undefined, after: Uint8Array | undefined): Difference {
  const [start] = shared(before ?? [], after ?? []);
  if (start === before?.length && start === after?.length) return { format: "hex", rows: [] };
  const from = Math.max(0, Math.floor(start / LINE_BYTES) - CONTEXT_LINES) * LINE_BYTES;
  const lines = (value?: Uint8Array) =>
    value ? hexDump(value.subarray(from, from + BINARY_BYTES_MAX), from).split("\n") : [];
  return { format: "hex", rows: diffLines(lines(before), lines(after)), partial: true };
}

/**
 * Compares in the most readable format that shows a difference: JSON that differs only in white space is compared as
 * text. An undefined value is a key that does not exist. There are no rows if the values are the same.
 */
export function diffValues(before: Uint8Array | undefined, after: Uint8Array | undefined): Difference {
  const best = new Set([before, after].flatMap((value) => (value ? bestFormat(contentOf(value)) : [])));
  if (best.has("hex") && Math.max(before?.length ?? 0, after?.length ?? 0) > BINARY_BYTES_MAX)
    return diffPart(before, after);
  const [common = "text"] = best.size === 1 ? best : [];
  // In hex one more byte shifts all lines, so it comes last.
  for (const format of new Set<Format>([common === "hex" ? "text" : common, "text", "hex"])) {
    const [old, fresh] = [before, after].map((value) => value && render(value, format).text);
    if (old !== fresh) return { format, rows: diffLines(old?.split("\n") ?? [], fresh?.split("\n") ?? []) };
  }
  return { format: "text", rows: [] };
}
