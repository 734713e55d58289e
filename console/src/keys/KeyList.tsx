import type { ComponentChildren } from "preact";
import { formatCount } from "../lib/format";
import { Bytes } from "../ui";
import { bytesOf, type Key } from "./key";

const KEYS_SHOWN = 100;

interface Props {
  keys: readonly Key[];
  /** How many there are, if `keys` has only the first. */
  count?: number;
  item?: (key: Key) => ComponentChildren;
}

/** The first of some keys, and how many others there are. */
export function KeyList({
  keys,
  count = keys.length,
  item = (key) => <Bytes value={bytesOf(key)} />,
}: Props) {
  const shown = keys.slice(0, KEYS_SHOWN);
  return (
    <ul class="key-list">
      {shown.map((key) => (
        <li key={key}>{item(key)}</li>
      ))}
      {count > shown.length && <li class="muted">and {formatCount(count - shown.length)} more</li>}
    </ul>
  );
}
