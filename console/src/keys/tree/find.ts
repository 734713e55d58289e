// Finds keys by a part of their name. The store has no index for that, so this reads the names page by page.
import { bytesOf, type Key } from "../key";
import { readRange } from "../reads";
import { intersect, keySpan, NO_END, type Span } from "../spans";

const PAGE_KEYS = 2000;
/** One round of a search ends with so many matches, or names read. */
const MATCHES_MAX = 100;
const READ_MAX = 200_000;

export interface Matches {
  keys: Key[];
  read: number;
  /** What has not been searched yet. */
  rest: readonly Span[];
}

const decoder = new TextDecoder();
const folded = (key: Key) => (/[^ -~]/.test(key) ? decoder.decode(bytesOf(key)) : key).toLowerCase();

/** Text matches in upper and lower case, and other bytes exactly. */
export async function findKeys(part: Key, spans: readonly Span[], signal: AbortSignal): Promise<Matches> {
  const text = folded(part);
  const isText = !text.includes("\ufffd");
  const found: Matches = { keys: [], read: 0, rest: spans };
  while (found.rest[0] && found.keys.length < MATCHES_MAX && found.read < READ_MAX) {
    const { kvs = [], more } = await readRange(found.rest[0], { keys_only: true, limit: PAGE_KEYS }, signal);
    let start = more ? keySpan(atob(kvs.at(-1)?.key ?? "")).end : found.rest[0].end;
    for (const key of kvs.map((kv) => atob(kv.key ?? ""))) {
      if (found.keys.length === MATCHES_MAX) {
        start = key;
        break;
      }
      found.read++;
      if (key.includes(part) || (isText && folded(key).includes(text))) found.keys.push(key);
    }
    found.rest = intersect(found.rest, { start, end: NO_END });
  }
  return found;
}
