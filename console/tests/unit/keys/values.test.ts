import { expect, test } from "@playwright/test";
import { load } from "js-yaml";
import {
  convert,
  editableOf,
  inNotation,
  type Notation,
  NOTATIONS,
  valueOf,
} from "../../../src/keys/edit/editable";
import { diffLines, diffValues } from "../../../src/keys/value/diff";
import { contentOf, render } from "../../../src/keys/value/formats";
import { compactJson } from "../../../src/keys/value/json";
import { encryptionOf } from "../../../src/keys/value/kubernetes";
import { concat, fromBase64, utf8 } from "../../../src/lib/bytes";
import samples from "./kubernetes-samples.json" with { type: "json" };

test("the content is guessed", () => {
  const guesses = {
    "": "text",
    "12": "text",
    "note: one line": "text",
    '{"cut": ': "text",
    "a: [1\nb: 2": "text",
    " [1]\n": "json",
    "# comment\n---\na: 1\nb:\n  - 2\n": "yaml",
    "a\0b": "binary",
    "k8s:enc:kms:v2:vault:x": "encrypted",
  };
  for (const [text, content] of Object.entries(guesses)) expect(contentOf(utf8(text)), text).toBe(content);
  expect(encryptionOf(utf8("k8s:enc:aescbc:v1:key1:\x01:"))).toEqual({ provider: "aescbc v1", key: "key1" });
});

test("JSON keeps its numbers, its order and its escapes", () => {
  const text = String.raw`{"id":18446744073709551615,"2":[1.10,1e400,-0,{},[]],"1":"\u0041\"],","no":"no","n":"12"}`;
  const indented = render(utf8(text), "json").text;
  expect(indented).toContain('{\n  "id": 18446744073709551615,\n  "2": [\n    1.10,');
  expect(compactJson(indented)).toBe(text);
  expect(render(utf8(text), "yaml").text).toBe(
    `id: 18446744073709551615\n'2':\n- 1.10\n- 1e400\n- -0\n- {}\n- []\n'1': A"],\n'no': 'no'\n'n': '12'\n`,
  );
});

test("what does not fit a format is shown as text, with the reason", () => {
  expect(render(utf8("a: [1\nb: 2"), "yaml")).toMatchObject({
    syntax: "text",
    problem: expect.stringContaining("line 2"),
  });
  expect(render(Uint8Array.of(0xff), "json")).toEqual({
    text: "\\xff",
    syntax: "escaped",
    problem: "it is not UTF-8",
  });
  const deep = utf8("[".repeat(700_000) + "]".repeat(700_000));
  expect(render(deep, "json").text.length).toBeLessThan(deep.length + 10_000);
  expect(render(deep, "yaml").problem).toBe("it is nested more than 64 levels deep");
  expect(render(deep.subarray(0, 700_000), "yaml").problem).toContain("nesting");
  const wide = utf8(`${"[".repeat(60)}${"1,".repeat(700_000)}1${"]".repeat(60)}`);
  expect(render(wide, "json").problem).toBe("it is too long when indented");
  expect(render(wide, "yaml").problem).toBe("it has more than 100,000 parts");
});

for (const [kind, { stored, json }] of Object.entries(samples)) {
  test(`a stored ${kind} reads as Kubernetes' own JSON`, () => {
    // Times that are not set are left out.
    const expected: unknown = JSON.parse(json, (_, value: unknown) => value ?? undefined);
    expect(JSON.parse(render(fromBase64(stored), "json").text)).toEqual(expected);
    expect(load(render(fromBase64(stored), "yaml").text)).toEqual(expected);
  });
}

test("an unknown kind has named metadata and numbered fields", () => {
  const field = (number: number, ...parts: Uint8Array[]) =>
    concat([Uint8Array.of(number * 8 + 2, concat(parts).length), ...parts]);
  const spec = field(
    2,
    field(1, utf8("red")),
    field(1, utf8("blue")),
    Uint8Array.of(16, 7),
    field(3, Uint8Array.of(255)),
  );
  const value = concat([
    utf8("k8s\0"),
    field(1, field(1, utf8("x/v1")), field(2, utf8("Toy"))),
    field(2, field(1, field(1, utf8("top"))), spec),
  ]);
  expect(JSON.parse(render(value, "json").text)).toEqual({
    apiVersion: "x/v1",
    kind: "Toy",
    metadata: { name: "top" },
    "field 2": { "field 1": ["red", "blue"], "field 2": 7, "field 3": "/w==" },
  });
  expect(render(value.subarray(0, -1), "yaml").problem).toBe("it ends in the middle of a field");
});

test("a difference has its context, and marks what changed in a line", () => {
  const lines = Array.from({ length: 20 }, (_, n) => `line ${n}`);
  expect(diffLines(lines.with(19, "a 🙂 z"), lines.with(19, "a 🙃 z"))).toEqual([
    { kind: "skipped", lines: 16 },
    ...lines.slice(16, 19).map((line) => ({ kind: "same", parts: [line, "", ""] })),
    { kind: "removed", parts: ["a ", "🙂", " z"] },
    { kind: "added", parts: ["a ", "🙃", " z"] },
  ]);
  const many = (name: string) => Array.from({ length: 50_000 }, (_, n) => name + n);
  expect(diffLines(many("a"), many("b")).length).toBe(100_000);
});

test("different bytes always show a difference", () => {
  expect(diffValues(utf8('{"a":1}'), utf8('{"a":2}')).format).toBe("json");
  expect(diffValues(utf8('{"a":1}'), utf8('{"a": 1}')).format).toBe("text");
  expect(diffValues(utf8("\\xff"), Uint8Array.of(0xff)).format).toBe("hex");
  expect(diffValues(utf8("a"), utf8("a\n")).rows).toContainEqual({ kind: "added", parts: ["", "", ""] });
  expect(diffValues(utf8("a"), utf8("a")).rows).toEqual([]);
  expect(() => valueOf({ notation: "escaped", text: "\nC:\\dir\\new" })).toThrow("Line 2 has a backslash");
  const large = new Uint8Array(1 << 20);
  expect(diffValues(large, large).rows).toEqual([]);
  expect(diffValues(large, large.with(0xf0000, 1)).rows).toContainEqual({
    kind: "added",
    parts: ["0f0000  0", "1", expect.any(String)],
  });
});

test("each value survives a text area", () => {
  const cases: [Uint8Array, Notation][] = [
    [utf8("a\\n\n\tü"), "text"],
    [utf8("a\r\nb\r\n"), "crlf"],
    [utf8("a\r\nb\n"), "escaped"],
    [utf8("a\r\r\n"), "escapedCrlf"],
    [utf8("\ufeffa\u202e\\x41"), "text"],
    [utf8("\ufeffa\u3000\x1b[0m\r\n"), "crlf"],
    [Uint8Array.of(0xe4, 13, 13, 10, 92, 13, 10), "escapedCrlf"],
    [Uint8Array.from({ length: 256 }, (_, byte) => byte), "escaped"],
  ];
  for (const [bytes, notation] of cases) {
    expect(editableOf(bytes).notation).toBe(notation);
    for (const editable of (Object.keys(NOTATIONS) as Notation[]).flatMap(
      (name) => inNotation(bytes, name) ?? [],
    )) {
      expect("text" in editable && editable.text).not.toContain("\r");
      expect(valueOf(editable)).toEqual(bytes);
    }
  }
  expect(() => valueOf({ notation: "escaped", text: "\nC:\\dir\\new" })).toThrow("Line 2 has a backslash");
  const large = new Uint8Array(1 << 20);
  expect(editableOf(large).notation).toBe("none");
  expect(() => convert({ notation: "hex", text: "ff" }, "text")).toThrow("would lose");
  expect(() => valueOf({ notation: "hex", text: "00\n0g" })).toThrow("Line 2 has “g”");
  expect(() => valueOf({ notation: "hex", text: "00 0" })).toThrow("odd");
});
