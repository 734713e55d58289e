// Guesses what a value is, and writes it in a format.
import { asError } from "../../api/errors";
import { decodeUtf8, escapeBytes } from "../../lib/bytes";
import { hexDump } from "./hex";
import { indentJson, jsonProblem, parseJson, printJson } from "./json";
import { decodeKubernetes, encryptionOf, isKubernetes } from "./kubernetes";
import { printYaml, yamlProblem } from "./yaml";

export const FORMATS = { text: "Text", json: "JSON", yaml: "YAML", hex: "Hex" };
export type Format = keyof typeof FORMATS;

export type Content = "text" | "json" | "yaml" | "binary" | "kubernetes" | "encrypted";

const BEST: Record<Content, Format> = {
  text: "text",
  json: "json",
  yaml: "yaml",
  binary: "hex",
  kubernetes: "yaml",
  encrypted: "hex",
};

/** Longer text is not parsed just to guess. */
const YAML_GUESS_MAX = 256 << 10;

export function contentOf(value: Uint8Array): Content {
  if (isKubernetes(value)) return "kubernetes";
  if (encryptionOf(value)) return "encrypted";
  const text = decodeUtf8(value);
  if (text === undefined || text.includes("\0")) return "binary";
  if (/^\s*[{[]/.test(text) && !jsonProblem(text)) return "json";
  // Nearly any text is YAML. This takes only several lines that begin with a mapping or a list.
  const first = /^(?!#|---)\S.*/m.exec(text)?.[0] ?? "";
  const structured = /^(- |[\w./"'-]+:( |$))/.test(first) && text.trim().includes("\n");
  return structured && text.length <= YAML_GUESS_MAX && !yamlProblem(text) ? "yaml" : "text";
}

export const bestFormat = (content: Content) => BEST[content];

export interface Rendered {
  text: string;
  /** "escaped" is the text of bytes that are not UTF-8, as `escapeBytes` writes it. */
  syntax: Format | "escaped";
  /** Why it is not in the format that was asked for. */
  problem?: string;
}

function structured(value: Uint8Array, format: "json" | "yaml"): string {
  if (isKubernetes(value)) {
    const object = decodeKubernetes(value);
    return format === "json" ? indentJson(printJson(object)) : printYaml(object);
  }
  const text = decodeUtf8(value);
  if (text === undefined) throw new Error("it is not UTF-8");
  const notJson = jsonProblem(text);
  if (!notJson) return format === "json" ? indentJson(text) : printYaml(parseJson(text));
  const problem = format === "json" ? notJson : yamlProblem(text);
  if (problem) throw new Error(problem);
  return text;
}

export function render(value: Uint8Array, format: Format): Rendered {
  if (format === "hex") return { text: hexDump(value), syntax: "hex" };
  if (format === "text") {
    const text = decodeUtf8(value);
    return text === undefined
      ? { text: escapeBytes(value, { multiline: true }), syntax: "escaped" }
      : { text, syntax: "text" };
  }
  try {
    return { text: structured(value, format), syntax: format };
  } catch (error) {
    return { ...render(value, "text"), problem: asError(error).message };
  }
}
