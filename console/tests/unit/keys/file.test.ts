import { expect, test } from "@playwright/test";
import { prefixSpan } from "../../../src/keys/spans";
import { fileHead, fileLine, fileTail, mayBePlain, parseKeyFile } from "../../../src/keys/transfer/file";
import { checkScope } from "../../../src/keys/transfer/import";
import { utf8 } from "../../../src/lib/bytes";

test("an export has etcdctl's numbers, and base64 that looks like one stays a string", () => {
  const kv = { key: "1234", mod_revision: "5", value: "5678", lease: "-9223372036854775807" };
  const text = fileHead({ cluster_id: "18446744073709551615" }) + fileLine(kv, 0) + fileTail(1);
  expect(text).toBe(`{"header":{"cluster_id":18446744073709551615},"kvs":[
{"key":"1234","mod_revision":5,"value":"5678","lease":-9223372036854775807}
],"count":1}\n`);
  expect(parseKeyFile(utf8(text))).toEqual({
    items: [{ key: atob("1234"), value: "5678", leased: true }],
    warnings: [],
  });
});

test("a byte order mark and UTF-16 are read", () => {
  const text = '\ufeff{"kvs":[{"key":"YQ==","value":"Yg=="}]}\r\n';
  for (const bytes of [utf8(text), Buffer.from(text, "utf16le"), Buffer.from(text, "utf16le").swap16()]) {
    expect(parseKeyFile(bytes).items).toEqual([{ key: "a", value: "Yg==", leased: false }]);
  }
});

test("what is wrong with a file is named", () => {
  const problems = {
    " \n": "The file is empty.",
    '{"kvs":[': "The file is not JSON",
    "[]": 'The file has no "kvs"',
    '{"/a":"b"}': 'The file has no "kvs"',
    '{"kvs":{}}': "is not a list",
    '{"header":{}}': "The file has no keys.",
    '{"kvs":[null]}': 'entry 1 in "kvs" is not an object',
    '{"kvs":[{"value":"YQ=="}]}': "has no key",
    '{"kvs":[{"key":"YQ==","Value":"YQ=="}]}': 'has “Value”, but no "value"',
    '{"kvs":[{"key":"YQ=="},{"key":"/a-b"}]}': 'The key of entry 2 in "kvs" is not base64: “/a-b”',
    '{"kvs":[{"key":"YQ==","value":7}]}': "is not a string",
    '{"kvs":[{"key":"YQ=="},{"key":"Yg=="},{"key":"YQ=="}]}':
      "The key a is in the file twice, as entries 1 and 3",
  };
  for (const [text, problem] of Object.entries(problems))
    expect(() => parseKeyFile(utf8(text)), text).toThrow(problem);
  expect(parseKeyFile(utf8('{"kvs":[{"key":"YQ=="}],"more":true}')).warnings).toEqual([
    expect.stringContaining("incomplete"),
    expect.stringContaining("--keys-only"),
  ]);
});

test("keys outside the prefix or the permissions are refused", () => {
  const items = ["/a/1", "/b/1", "/b/2"].map((key) => ({ key, value: "", leased: false }));
  expect(() => checkScope(items, "/a/", [prefixSpan("")])).toThrow(
    "2 keys, such as /b/1, outside the prefix /a/",
  );
  expect(() => checkScope(items, "", [prefixSpan("/b/")])).toThrow(
    "1 key, such as /a/1, that your roles do not permit",
  );
});

test("words that happen to be base64 are doubted, and encoded text is not", () => {
  const words = [
    "true",
    "TRUE",
    "UTF8",
    "null",
    "None",
    "8080",
    "2400",
    "disabled",
    "/app/url",
    "Password1234",
  ];
  expect(words.filter(mayBePlain)).toEqual(words);
  const texts = [...words, "", "100", "104", "yes", '{"a":1}\r\n', "日本語"];
  expect(texts.filter((text) => mayBePlain(Buffer.from(text).toString("base64")))).toEqual([]);
});
