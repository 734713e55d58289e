import { expect, test } from "@playwright/test";
import { formatBytes, formatDuration, formatId, formatNumber, parseId, plural } from "../../src/lib/format";

test("sizes and counts", () => {
  const sizes = [undefined, 1023, "1536", 1024 ** 2 - 1, 2 * 1024 ** 3].map(formatBytes);
  expect(sizes).toEqual(["0 B", "1023 B", "1.5 KiB", "1 MiB", "2 GiB"]);
  expect([0, 0.001, 0.256, 12.34, 1234.5].map(formatNumber)).toEqual(["0", "<0.01", "0.26", "12.3", "1,235"]);
  expect([plural("1", "key"), plural(1200, "key")]).toEqual(["1 key", "1,200 keys"]);
});

test("durations", () => {
  const texts = [0, 0.00025, 0.0125, 0.9999, 59.7, 303, 7500, 273_600].map(formatDuration);
  expect(texts).toEqual(["0 s", "250 µs", "12.5 ms", "1 s", "1 min", "5 min 3 s", "2 h 5 min", "3 d 4 h"]);
});

test("ids keep all 64 bits", () => {
  expect(formatId("10276657743932975437")).toBe("8e9e05c52164694d");
  expect(parseId("8e9e05c52164694d")).toBe("10276657743932975437");
  expect(formatId("-1")).toBe("ffffffffffffffff");
  expect(parseId("xyz")).toBeUndefined();
});
