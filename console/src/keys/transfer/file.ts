// The file of an export. It has the form of `etcdctl get --prefix -w json`: keys and values in base64, and 64-bit
// integers as numbers.
import type { Header, KeyValue } from "../../api/types";
import { type Base64, decodeUtf8, escapeText, fromBase64 } from "../../lib/bytes";
import { formatBytes, formatCount, plural } from "../../lib/format";
import { type Key, keyText } from "../key";
import { contentOf } from "../value/formats";

/** A browser holds all of it in memory. */
export const FILE_KEYS_MAX = 100_000;
export const FILE_BYTES_MAX = 128 << 20;
export const FILE_LIMITS = `${formatCount(FILE_KEYS_MAX)} keys and ${formatBytes(FILE_BYTES_MAX)}`;

/** The gateway writes integers as strings. Their quotes are dropped, which keeps all digits. */
const withNumbers = (message: object) =>
  JSON.stringify(message).replace(/(?<!"key"|"value"):"(-?\d+)"/g, ":$1");

export const fileHead = (header: Header) => `{"header":${withNumbers(header)},"kvs":[`;
export const fileLine = (kv: KeyValue, index: number) => `${index > 0 ? "," : ""}\n${withNumbers(kv)}`;
export const fileTail = (count: number) => `\n],"count":${count}}\n`;

export interface Item {
  key: Key;
  value: Base64;
  leased: boolean;
}

export interface KeyFile {
  items: Item[];
  warnings: string[];
}

const SHAPE =
  'It should be an export, or the output of "etcdctl get --prefix -w json": {"kvs": [{"key": …, "value": …}]}.';

export const ENCODE = "Keys and values are in base64, which “printf %s TEXT | base64 -w0” writes.";

/** Whether a field may be text that nobody encoded. "true", "8080" and "/app/url" are valid base64, of other bytes. */
export function mayBePlain(field: Base64): boolean {
  if (field.endsWith("=")) return false;
  if (/^([a-z]+|\d+)$/.test(field)) return true;
  const bytes = fromBase64(field);
  const text = decodeUtf8(bytes);
  // "UTF8" gives "Q1|", but "MTA0" is how 104 is encoded.
  if (/^([A-Z]?[a-z]+|[A-Z]+)\d*$/.test(field) && !/^[\w ./:-]+$/.test(text ?? "")) return true;
  // A short word can give UTF-8 by chance.
  const odd = field.length <= 8 ? /[^ -~\n]/ : /(?![\t\r\n])\p{Cc}/u;
  return (text === undefined || odd.test(text)) && !["kubernetes", "encrypted"].includes(contentOf(bytes));
}

const isObject = (data: unknown): data is Record<string, unknown> =>
  typeof data === "object" && data !== null && !Array.isArray(data);

/** Windows' tools write a byte order mark, and some of them UTF-16. The decoder drops the mark. */
function parseJsonFile(bytes: Uint8Array): unknown {
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.subarray(0, 2).join()] ?? "utf-8";
  const text = new TextDecoder(encoding).decode(bytes);
  if (!/\S/.test(text)) throw new Error("The file is empty.");
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new Error(`The file is not JSON: ${escapeText((error as Error).message)}.`, { cause: error });
  }
}

function decodeField(entry: Record<string, unknown>, name: string, place: string): string {
  const text = entry[name] ?? "";
  if (typeof text !== "string")
    throw new Error(`The ${name} of ${place} is not a string. It should be base64.`);
  if (text.length % 4 !== 0 || !/^[A-Za-z\d+/]*={0,2}$/.test(text) || btoa(atob(text)) !== text) {
    throw new Error(`The ${name} of ${place} is not base64: “${escapeText(text.slice(0, 40))}”. ${ENCODE}`);
  }
  return atob(text);
}

function itemOf(entry: unknown, index: number): Item {
  const place = `entry ${index + 1} in "kvs"`;
  if (!isObject(entry)) throw new Error(`The file's ${place} is not an object. ${SHAPE}`);
  const key = decodeField(entry, "key", place);
  if (key === "") throw new Error(`The file's ${place} has no key.`);
  // A misspelt "value" would empty the key.
  const known = ["key", "value", "lease", "version", "create_revision", "mod_revision"];
  const other = Object.keys(entry).find((name) => !known.includes(name));
  if (other !== undefined && entry.value === undefined)
    throw new Error(`The file's ${place} has “${escapeText(other)}”, but no "value".`);
  return {
    key,
    value: btoa(decodeField(entry, "value", place)),
    leased: Boolean(entry.lease) && entry.lease !== "0",
  };
}

/** Throws a sentence that says what is wrong with the file. */
export function parseKeyFile(bytes: Uint8Array): KeyFile {
  const data = parseJsonFile(bytes);
  if (!isObject(data) || (data.kvs === undefined && data.header === undefined))
    throw new Error(`The file has no "kvs". ${SHAPE}`);
  const kvs = data.kvs ?? [];
  if (!Array.isArray(kvs)) throw new Error(`The file's "kvs" is not a list. ${SHAPE}`);
  if (kvs.length === 0) throw new Error("The file has no keys.");
  if (kvs.length > FILE_KEYS_MAX)
    throw new Error(`The file has ${plural(kvs.length, "key")}. An import takes at most ${FILE_LIMITS}.`);
  const items = kvs.map(itemOf);
  const places = new Map<Key, number>();
  items.forEach(({ key }, index) => {
    const first = places.get(key);
    if (first !== undefined)
      throw new Error(
        `The key ${keyText(key)} is in the file twice, as entries ${first} and ${index + 1}. Remove one.`,
      );
    places.set(key, index + 1);
  });
  const warnings = [];
  if (data.more === true)
    warnings.push("The file is incomplete: it was written with a limit, and more keys had its prefix.");
  if (items.every(({ value }) => value === ""))
    warnings.push(
      "All values in the file are empty, as after --keys-only. Keys that exist would be emptied.",
    );
  return { items, warnings };
}
