import { expect, test } from "@playwright/test";
import { href, parseRoute } from "../../src/lib/route";

test("parameters survive an address", () => {
  expect(href("keys", { prefix: "/a/", key: undefined, view: "" })).toBe("#/keys?prefix=/a/");
  const key = "a b+c&d=#?%2F\\xff<ü>";
  const { page, params } = parseRoute(new URL(href("keys", { key }), "http://localhost/").hash);
  expect([page, params.get("key")]).toEqual(["keys", key]);
  expect(parseRoute("").page).toBe("cluster");
});
