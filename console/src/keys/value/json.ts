// JSON by its tokens. JSON.parse would round large numbers and reorder names that look like numbers.
import { formatCount } from "../../lib/format";

/** A number, as it was written. */
export class Digits {
  constructor(readonly text: string) {}
}

export type Data = null | boolean | string | Digits | Data[] | Map<string, Data>;

/** Deeper data is not indented further, and not converted. */
const DEPTH_MAX = 64;
/** Converting more would hold up the page. */
const VALUES_MAX = 100_000;
const INDENTED_MAX = 16 << 20;

/** Returns a function to call for each value that is converted. It throws when there are too many. */
export function valueCounter(): () => void {
  let values = 0;
  return () => {
    if (++values > VALUES_MAX) throw new Error(`it has more than ${formatCount(VALUES_MAX)} parts`);
  };
}

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s{}[\],:"]+/g;

/** Says why a text is not JSON, if it is not. */
export function jsonProblem(text: string): string | undefined {
  try {
    JSON.parse(text);
    return undefined;
  } catch (error) {
    return (error as Error).message;
  }
}

/** Indents valid JSON, and changes nothing but white space. What is very deep stays on one line. */
export function indentJson(text: string): string {
  let indented = "";
  let depth = 0;
  const newLine = (level: number) => (depth > DEPTH_MAX ? "" : "\n" + "  ".repeat(level));
  for (const [token] of text.matchAll(TOKEN)) {
    if (token === "{" || token === "[") {
      depth += 1;
      indented += token + newLine(depth);
    } else if (token === "}" || token === "]") {
      indented += newLine(depth - 1) + token;
      depth -= 1;
    } else if (token === ",") indented += "," + newLine(depth);
    else if (token === ":") indented += ": ";
    else indented += withoutSpace(token);
    if (indented.length > INDENTED_MAX) throw new Error("it is too long when indented");
  }
  return indented;
}

/** Removes the white space between the tokens of valid JSON. */
export function compactJson(text: string): string {
  return Array.from(text.matchAll(TOKEN), ([token]) => withoutSpace(token)).join("");
}

function withoutSpace(token: string): string {
  if (token.startsWith("{") && token.length > 1) return "{}";
  return token.startsWith("[") && token.length > 1 ? "[]" : token;
}

/** Reads valid JSON. Throws if it is too deep or has too many parts. */
export function parseJson(text: string): Data {
  const tokens = text.matchAll(TOKEN);
  const next = () => tokens.next().value?.[0] ?? "";
  const count = valueCounter();
  const read = (depth: number): Data => {
    count();
    if (depth > DEPTH_MAX) throw new Error(`it is nested more than ${DEPTH_MAX} levels deep`);
    const token = next();
    if (token === "[") {
      const items: Data[] = [];
      do items.push(read(depth + 1));
      while (next() === ",");
      return items;
    }
    if (token.startsWith("{")) {
      const fields = new Map<string, Data>();
      for (let more = token === "{"; more; more = next() === ",") {
        const name = JSON.parse(next()) as string;
        next();
        fields.set(name, read(depth + 1));
      }
      return fields;
    }
    return /^[-\d]/.test(token) ? new Digits(token) : (JSON.parse(token) as Data);
  };
  return read(0);
}

/** Writes data as JSON without white space. */
export function printJson(data: Data): string {
  if (data instanceof Digits) return data.text;
  if (Array.isArray(data)) return `[${data.map(printJson).join(",")}]`;
  if (!(data instanceof Map)) return JSON.stringify(data);
  return `{${Array.from(data, ([name, value]) => `${JSON.stringify(name)}:${printJson(value)}`).join(",")}}`;
}
