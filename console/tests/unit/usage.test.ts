import { expect, test } from "@playwright/test";
import { escapeBytes, toBase64, utf8 } from "../../src/lib/bytes";
import { dominantStage } from "../../src/usage/stages";
import { ancestors, buildTree, type Node, shortName } from "../../src/usage/tree";

/** A name that ends with "!" is a whole key. */
function outline(values: Record<string, number>, prefix = ""): unknown {
  const entries = Object.entries(values).map(([name, value]) => {
    return { prefix: toBase64(utf8(name.replace("!", ""))), is_key: name.endsWith("!"), value };
  });
  const parts = (parent: Node<object>): unknown[] =>
    parent.children.flatMap((node) => [
      `${node.entry ? shortName(node, parent) : "rest"} ${node.value}`,
      ...(node.children.length > 0 ? [parts(node)] : []),
    ]);
  return parts(buildTree(entries, utf8(prefix), ({ value }) => value));
}

const STORE = {
  "": 100,
  "/": 100,
  "/r/": 100,
  "/r/a/": 30,
  "/r/a/x/": 30,
  "/r/b/": 60,
  "/r/b/k!": 20,
  "/r/b/k2!": 25,
};

test("a level has the largest parts first, then the rest, and no prefix with one part", () => {
  expect(outline(STORE)).toEqual(["b/ 60", ["k2 25", "k 20", "rest 15"], "a/x/ 30", "rest 10"]);
});

test("a prefix with nearly everything gives way to its parts", () => {
  const store = { "": 100, "/": 99, "/c/": 4, "/r/": 95, "/r/a/": 50, "/r/b/": 40 };
  expect(outline(store)).toEqual(["/r/a/ 50", "/r/b/ 40", "/c/ 4", "rest 6"]);
  expect(outline({ "": 100, "e/": 95, "e/k!": 1 })).toEqual(["e/ 95", ["k 1", "rest 94"], "rest 5"]);
});

test("a tree can begin at any prefix", () => {
  expect(outline(STORE, "/r/b/")).toEqual(["k2 25", "k 20", "rest 15"]);
  expect(outline(STORE, "/r/b/k")).toEqual(["k2 25", "k 20"]);
  expect(outline(STORE, "/z")).toEqual([]);
});

test("a key that equals a prefix includes nothing, and has a name", () => {
  expect(outline({ "a/": 9, "a/!": 5, "a/b!": 4, "a/c!": 0 }, "a/")).toEqual(["a/ 5", "a/b 4"]);
});

test("a prefix is split after its separators", () => {
  expect(ancestors(utf8("/a/b:c")).map((bytes) => escapeBytes(bytes))).toEqual(["/a/", "/a/b:", "/a/b:c"]);
});

test("a stage dominates only with more than half of the time", () => {
  const stages = [{ stage: "receive" }, { stage: "commit", seconds: 3 }, { stage: "apply", seconds: 1 }];
  expect(dominantStage(stages)).toMatchObject({ stage: "commit", share: 0.75 });
  expect(dominantStage([...stages, { stage: "answer", seconds: 2 }])).toBeUndefined();
});

test("many flat keys are summed up in one row", () => {
  const keys = Array.from({ length: 400 }, (_, n) => ({ prefix: btoa(`user_${n}`), is_key: true, size: 1 }));
  const entries = [{ prefix: "", size: 1000 }, { prefix: btoa("/app/"), size: 200 }, ...keys];
  const { children } = buildTree(entries, new Uint8Array(), ({ size }) => size);
  expect([children.length, children.at(-1)?.value]).toEqual([12, 790]);
});
