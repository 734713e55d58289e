// Sets of keys, and which of them a user may read and write.
import type { Session } from "../api/session";
import type { Permission } from "../api/types";
import { type Base64, prefixEnd } from "../lib/bytes";
import { bytesOf, type Key, keyOf } from "./key";

/** The keys from `start` to before `end`. */
export interface Span {
  start: Key;
  end: Key;
}

/** Sorts after every key, because it is no byte. */
export const NO_END = "\u0100";

const FIRST = "\0";

const endOf = (rangeEnd: Key) => (rangeEnd === FIRST ? NO_END : rangeEnd);

export const keySpan = (key: Key): Span => ({ start: key, end: key + FIRST });

export function prefixSpan(prefix: Key): Span {
  return { start: prefix || FIRST, end: endOf(keyOf(prefixEnd(bytesOf(prefix)))) };
}

/** The fields of a request for a span. */
export function rangeOf({ start, end }: Span): { key: Base64; range_end?: Base64 } {
  if (end === start + FIRST) return { key: btoa(start) };
  return { key: btoa(start), range_end: btoa(end === NO_END ? FIRST : end) };
}

/** The same keys as spans in order that neither overlap nor touch. */
export function union(spans: readonly Span[]): Span[] {
  const merged: Span[] = [];
  const sorted = spans.filter(({ start, end }) => start < end).sort((a, b) => (a.start < b.start ? -1 : 1));
  for (const { start, end } of sorted) {
    const last = merged.at(-1);
    if (!last || last.end < start) merged.push({ start, end });
    else if (last.end < end) last.end = end;
  }
  return merged;
}

export function intersect(spans: readonly Span[], { start, end }: Span): Span[] {
  return spans
    .map((span) => ({ start: span.start > start ? span.start : start, end: span.end < end ? span.end : end }))
    .filter((span) => span.start < span.end);
}

/** Whether the result of `union` has all keys of a span. */
export function covers(spans: readonly Span[], { start, end }: Span): boolean {
  return spans.some((span) => span.start <= start && end <= span.end);
}

export interface Rights {
  read: Span[];
  /** A compare-and-swap reads, too. So these are the keys that the user may both read and write. */
  write: Span[];
}

function spanOf({ key, range_end }: Permission): Span {
  const start = atob(key ?? "");
  return range_end ? { start: start || FIRST, end: endOf(atob(range_end)) } : keySpan(start);
}

export function rightsOf({ isRoot, permissions }: Pick<Session, "isRoot" | "permissions">): Rights {
  if (isRoot) return { read: [prefixSpan("")], write: [prefixSpan("")] };
  const except = (type: Permission["permType"]) =>
    union(permissions.filter(({ permType = "READ" }) => permType !== type).map(spanOf));
  const read = except("WRITE");
  return { read, write: except("READ").flatMap((span) => intersect(read, span)) };
}
