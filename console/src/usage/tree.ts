// Makes a tree of the prefixes of a response, for one measure.
import { equalBytes, escapeBytes, fromBase64, startsWith } from "../lib/bytes";
import type { Prefixed } from "./api";

export interface Node<T> {
  prefix: Uint8Array;
  isKey: boolean;
  /** Unset for the rest: what a prefix has beyond its listed parts. */
  entry?: T;
  value: number;
  /** The largest first, and the rest last. Their values add up to this one, unless there are none. */
  children: Node<T>[];
}

/** Sums of rates are not exact. */
const EPSILON = 1e-9;
const DOMINANT = 0.85;
/** Of the single keys in a prefix, only so many below 1 % are listed. More would bury the row that sums up the others. */
const KEYS_MAX = 10;

/**
 * The tree of the entries that begin with `prefix`; they are sorted by prefix. A prefix that has only one part, or
 * nearly all that its parent has, is replaced by its parts, so that each level has something to choose.
 */
export function buildTree<T extends Prefixed>(
  entries: readonly T[],
  prefix: Uint8Array,
  measure: (entry: T) => number,
): Node<T> {
  const root: Node<T> = { prefix, isKey: false, value: 0, children: [] };
  const path = [root];
  for (const entry of entries) {
    const [bytes, isKey, value] = [fromBase64(entry.prefix), entry.is_key ?? false, measure(entry)];
    if (!startsWith(bytes, prefix)) continue;
    if (!isKey && equalBytes(bytes, prefix)) {
      Object.assign(root, { entry, value });
    } else if (value > 0) {
      const node = { prefix: bytes, isKey, entry, value, children: [] };
      path.length = path.findLastIndex((parent) => startsWith(bytes, parent.prefix)) + 1;
      path.at(-1)?.children.push(node);
      if (!isKey) path.push(node);
    }
  }
  complete(root);
  return root;
}

/** The share of a node that its listed parts have. */
export function listedShare<T>({ children, value }: Node<T>): number {
  return sum(children.filter(({ entry }) => entry)) / value;
}

function sum<T>(nodes: readonly Node<T>[]): number {
  return nodes.reduce((total, { value }) => total + value, 0);
}

/** `parts` and the rest of the node. */
export function withRest<T>({ prefix, value }: Node<T>, parts: readonly Node<T>[]): Node<T>[] {
  const rest = { prefix, isKey: false, value: value - sum(parts), children: [] };
  return rest.value > value * EPSILON ? [...parts, rest] : [...parts];
}

function complete<T>(node: Node<T>): void {
  node.children.forEach(complete);
  node.value = Math.max(node.value, sum(node.children));
  const isOpened = (child: Node<T>) =>
    child.children.length === 1 || (child.value >= DOMINANT * node.value && listedShare(child) > 0.5);
  const parts = node.children.flatMap((child) => (isOpened(child) ? child.children : [child]));
  const sorted = parts.filter(({ entry }) => entry).sort((a, b) => b.value - a.value);
  let keys = 0;
  const listed = sorted.filter(
    ({ isKey, value }) => !isKey || ++keys <= KEYS_MAX || value >= node.value / 100,
  );
  node.children = listed.length > 0 ? withRest(node, listed) : [];
}

/** Tells a node from its siblings. */
export function nodeKey<T>({ entry, isKey, prefix }: Node<T>): string {
  return `${entry ? (isKey ? "key" : "prefix") : "rest"} ${escapeBytes(prefix)}`;
}

const SEPARATORS = [0x2f, 0x3a];

/** The beginnings of a prefix that end with "/" or ":", and itself. */
export function ancestors(prefix: Uint8Array): Uint8Array[] {
  const ends = [...prefix.keys()].filter(
    (at) => at === prefix.length - 1 || (at > 0 && SEPARATORS.includes(prefix[at] ?? 0)),
  );
  return ends.map((at) => prefix.subarray(0, at + 1));
}

/** The segments that all parts of a node begin with, and that leave each a name. */
export function sharedPrefix<T>({ children }: Node<T>): Uint8Array {
  const parts = children.filter(({ entry }) => entry).map(({ prefix }) => prefix);
  const isShared = (start: Uint8Array) =>
    parts.every((part) => part.length > start.length && startsWith(part, start));
  return ancestors(parts[0] ?? new Uint8Array()).findLast(isShared) ?? new Uint8Array();
}

/** The text of a node among its siblings. */
export function shortName<T>(node: Node<T>, parent: Node<T>): string {
  return escapeBytes(node.prefix.subarray(sharedPrefix(parent).length));
}
