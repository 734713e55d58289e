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

/**
 * The tree of the entries that begin with `prefix`; they are sorted by prefix. A prefix that has only one part is
 * replaced by that, so that each level has something to choose.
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
  const [only] = root.children;
  return root.children.length === 1 && only?.children.length ? { ...root, children: only.children } : root;
}

function complete<T>(node: Node<T>): void {
  node.children.forEach(complete);
  node.children = node.children.map((child) => (child.children.length === 1 && child.children[0]) || child);
  node.children.sort((a, b) => b.value - a.value);
  const listed = node.children.reduce((sum, child) => sum + child.value, 0);
  node.value = Math.max(node.value, listed);
  if (listed > 0 && node.value - listed > node.value * EPSILON) {
    node.children.push({ prefix: node.prefix, isKey: false, value: node.value - listed, children: [] });
  }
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
