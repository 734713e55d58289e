import { expect, test } from "@playwright/test";
import {
  escapeBytes,
  fromBase64,
  prefixEnd,
  prefixRange,
  rangeKind,
  toBase64,
  unescapeBytes,
  utf8,
  ZERO,
} from "../../src/lib/bytes";

test("what can't be seen is escaped", () => {
  expect(escapeBytes(utf8("/a b/ü/日本/🙂"))).toBe("/a b/ü/日本/🙂");
  expect(escapeBytes(utf8("\ufeffa\n\0\\\u202e\u00a0"))).toBe(String.raw`\u{feff}a\n\x00\\\u{202e}\u{a0}`);
  expect(escapeBytes(Uint8Array.of(0x61, 0xff, 0xed, 0xa0, 0x80, 0xc3))).toBe(
    String.raw`a\xff\xed\xa0\x80\xc3`,
  );
  expect(escapeBytes(utf8("a\r\n\tb"), { multiline: true })).toBe("a\\r\n\tb");
});

test("any bytes survive a round trip", () => {
  const alphabet = [
    ...utf8("\\xu{}n0f \r\n"),
    0,
    0x7f,
    0x80,
    0x8f,
    0x90,
    0xa0,
    0xae,
    0xbb,
    0xbf,
    0xc0,
    0xc2,
    0xe0,
    0xe2,
    0xed,
    0xef,
    0xf0,
    0xf4,
    0xff,
  ];
  let seed = 1;
  const draw = (bound: number) => (seed = (seed * 48271) % 0x7fffffff) % bound;
  const samples = Array.from({ length: 20_000 }, () =>
    Uint8Array.from({ length: draw(9) }, () => alphabet[draw(alphabet.length)] ?? 0),
  );
  const changed = samples.filter((bytes) => toBase64(unescapeBytes(escapeBytes(bytes))) !== toBase64(bytes));
  expect(changed).toEqual([]);
  const large = Uint8Array.from({ length: 300_000 }, () => draw(256));
  expect(Buffer.compare(fromBase64(toBase64(unescapeBytes(escapeBytes(large)))), large)).toBe(0);
});

test("a backslash that begins no escape stands for itself", () => {
  for (const text of ["a\\", "\\d", "\\x1", "\\u{110000}"]) expect(unescapeBytes(text)).toEqual(utf8(text));
});

test("prefixes are ranges", () => {
  expect(prefixEnd(Uint8Array.of(1, 0xff))).toEqual(Uint8Array.of(2));
  expect(prefixEnd(Uint8Array.of(0xff))).toEqual(ZERO);
  expect(prefixRange(utf8(""))).toEqual({ key: "AA==", range_end: "AA==" });
  const kinds = [
    ["a", ""],
    ["a/", "a0"],
    ["\0", "\0"],
    ["a", "\0"],
    ["a", "c"],
  ].map(([key = "", end = ""]) => rangeKind(utf8(key), utf8(end)));
  expect(kinds).toEqual(["key", "prefix", "all", "from", "range"]);
});
