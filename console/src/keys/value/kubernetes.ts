// Kubernetes' objects as its API server stores them: "k8s\0", and a runtime.Unknown with the type and the object.
//
// tools/kubernetes writes kubernetes.json. It has each message's fields as "number name type". A field without a name
// is inlined, and one with "?" is left out when it is zero, as in Kubernetes' JSON. A type may begin with "[]" for a
// list or "{}" for a map.
import { decodeUtf8, startsWith, toBase64, utf8 } from "../../lib/bytes";
import { type Data, Digits, jsonProblem, parseJson, valueCounter } from "./json";
import table from "./kubernetes.json" with { type: "json" };
import { type Field, fieldsOf } from "./protobuf";

const MAGIC = utf8("k8s\0");
const KINDS = new Map(Object.entries(table.kinds));
const MESSAGES = new Map(Object.entries({ ...table.messages, Object: "1 metadata meta.ObjectMeta" }));
/** How deep bytes without a type are tried as messages. */
const GUESS_DEPTH_MAX = 16;
const NO_BYTES = new Uint8Array();

type Value = Field["value"];

export const isKubernetes = (value: Uint8Array) => startsWith(value, MAGIC);

/** The provider and the name of the key, if the API server has encrypted the value. */
export function encryptionOf(value: Uint8Array): { provider: string; key: string } | undefined {
  const head = String.fromCharCode(...value.subarray(0, 200));
  const [, provider, version, key = ""] = /^k8s:enc:(\w+):(v\d+):(?:([!-9;-~]+):)?/.exec(head) ?? [];
  return provider === undefined ? undefined : { provider: `${provider} ${version}`, key };
}

function asBytes(value: Value | undefined = NO_BYTES): Uint8Array {
  if (typeof value === "bigint") throw new Error("a field has a number in the place of bytes");
  return value;
}

function asInteger(value: Value | undefined = 0n): bigint {
  if (typeof value !== "bigint") throw new Error("a field has bytes in the place of a number");
  return value;
}

const asText = (value: Value | undefined) => decodeUtf8(asBytes(value)) ?? toBase64(asBytes(value));

/** Returns a function for the fields of a message that has no lists. */
function single(message: Value | undefined): (number: number) => Value | undefined {
  const fields = fieldsOf(asBytes(message));
  return (number) => fields.findLast((field) => field.number === number)?.value;
}

function time(message: Value | undefined, micros: boolean): Data {
  if (asBytes(message).length === 0) return null;
  const field = single(message);
  const seconds = new Date(Number(asInteger(field(1))) * 1000).toISOString().slice(0, -5);
  return micros ? `${seconds}.${String(asInteger(field(2)) / 1000n).padStart(6, "0")}Z` : `${seconds}Z`;
}

function embeddedJson(message: Value | undefined): Data {
  const text = asText(single(message)(1));
  return jsonProblem(text) ? text : parseJson(text);
}

/** The types that are not shown by their fields. */
const SCALARS: Record<string, (value: Value | undefined) => Data> = {
  string: asText,
  bytes: (value) => toBase64(asBytes(value)),
  int: (value) => new Digits(String(asInteger(value))),
  bool: (value) => asInteger(value) !== 0n,
  Time: (value) => time(value, false),
  MicroTime: (value) => time(value, true),
  Quantity: (value) => asText(single(value)(1)),
  IntOrString: (value) => {
    const field = single(value);
    return field(1) ? asText(field(3)) : new Digits(String(asInteger(field(2))));
  },
  Strings: (value) => fieldsOf(asBytes(value)).map((field) => asText(field.value)),
  FieldsV1: embeddedJson,
  RawExtension: embeddedJson,
};

const isZero = (data: Data) => !data || (data instanceof Digits && data.text === "0");

class Decoder {
  private readonly count = valueCounter();

  message(type: string, message: Uint8Array, depth = 0): Map<string, Data> {
    const values = new Map<number, Value[]>();
    for (const { number, value } of fieldsOf(message)) {
      if (!values.get(number)?.push(value)) values.set(number, [value]);
    }
    const data = new Map<string, Data>();
    for (const description of MESSAGES.get(type)?.split(",") ?? []) {
      const [number, name = "", fieldType = ""] = description.split(" ");
      const all = values.get(Number(number));
      if (!all) continue;
      values.delete(Number(number));
      const field = this.field(fieldType, all);
      if (name === "" && field instanceof Map)
        field.forEach((inner, innerName) => data.set(innerName, inner));
      else if (!name.endsWith("?")) data.set(name, field);
      else if (!isZero(field)) data.set(name.slice(0, -1), field);
    }
    for (const [number, all] of values) {
      const guessed = all.map((value) => this.guess(value, depth));
      data.set(`field ${number}`, guessed.length > 1 ? guessed : (guessed[0] ?? null));
    }
    return data;
  }

  private field(type: string, values: Value[]): Data {
    if (type.startsWith("[]")) return values.map((value) => this.value(type.slice(2), value));
    if (!type.startsWith("{}")) return this.value(type, values.at(-1));
    return new Map(
      values.map(single).map((entry) => [asText(entry(1)), this.value(type.slice(2), entry(2))]),
    );
  }

  private value(type: string, value: Value | undefined): Data {
    this.count();
    const scalar = SCALARS[type];
    return scalar ? scalar(value) : this.message(type, asBytes(value));
  }

  /** A field of unknown type is a number, text, a message, or else base64. */
  private guess(value: Value, depth: number): Data {
    this.count();
    if (typeof value === "bigint") return new Digits(String(value));
    const text = decodeUtf8(value);
    if (text !== undefined && !/^\n|(?![\t\r\n])\p{Cc}/u.test(text)) return text;
    if (depth < GUESS_DEPTH_MAX && isMessage(value)) return this.message("", value, depth + 1);
    return text ?? toBase64(value);
  }
}

function isMessage(bytes: Uint8Array): boolean {
  try {
    fieldsOf(bytes);
    return true;
  } catch {
    return false;
  }
}

/** The object as `kubectl get` has it. Throws if it is damaged. */
export function decodeKubernetes(value: Uint8Array): Data {
  const envelope = single(value.subarray(MAGIC.length));
  const typeMeta = single(envelope(1));
  const [apiVersion, kind] = [asText(typeMeta(1)), asText(typeMeta(2))];
  const object = new Decoder().message(KINDS.get(`${apiVersion} ${kind}`) ?? "Object", asBytes(envelope(2)));
  return new Map([["apiVersion", apiVersion], ["kind", kind], ...object]);
}
