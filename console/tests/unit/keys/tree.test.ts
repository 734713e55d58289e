import { expect, test } from "@playwright/test";
import { unreachable } from "../../../src/api/errors";
import type { Key } from "../../../src/keys/key";
import { keySpan, NO_END, prefixSpan, rightsOf, type Span, covers, union } from "../../../src/keys/spans";
import { PAGE_ENTRIES, type ReadRanges, Tree } from "../../../src/keys/tree/tree";

const ALL = [prefixSpan("")];

/** A store that refuses what may not be read, and counts what it is asked. */
class Keys {
  requests = 0;
  returned = 0;
  revision = 1;
  /** Runs between a read and its response. */
  meanwhile: () => void = () => undefined;

  constructor(
    public keys: Key[],
    readonly readable: Span[] = ALL,
  ) {
    keys.sort();
  }

  private rank(key: Key): number {
    let [low, high] = [0, this.keys.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if ((this.keys[middle] ?? "") < key) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  read: ReadRanges = async (spans, { limit = 0 }) => {
    this.requests += 1;
    const responses = spans.map((span) => {
      if (!covers(this.readable, span)) throw new Error("permission denied");
      const [from, to] = [this.rank(span.start), this.rank(span.end)];
      const kvs = this.keys.slice(from, Math.min(to, from + limit)).map((key) => ({ key: btoa(key) }));
      this.returned += kvs.length;
      return {
        header: { revision: String(this.revision) },
        kvs,
        more: from + limit < to,
        count: String(to - from),
      };
    });
    await Promise.resolve();
    this.meanwhile();
    return responses;
  };

  async tree(prefix = ""): Promise<Tree> {
    const tree = new Tree(prefix, this.readable, this.read);
    await tree.work();
    return tree;
  }
}

/** The store responds without timers, so a tree is at rest by the next turn of the event loop. */
async function lines(tree: Tree): Promise<string[]> {
  await new Promise(setImmediate);
  expect(tree.view.value.error).toBeUndefined();
  return tree.view.value.rows.map(
    ({ kind, depth, name, count }) =>
      " ".repeat(depth) + { key: name, folder: `${name} ${count}`, more: "…" }[kind],
  );
}

const numbered = (count: number, name: (digits: string) => string) =>
  Array.from({ length: count }, (_, n) => name(String(n).padStart(7, "0")));

test("folders and keys stand in the store's order", async () => {
  const store = new Keys([
    "/a",
    "/a-b",
    "/a/",
    "/a//x",
    "/a/b",
    "/a0",
    "\0",
    "plain",
    "\xff\xff",
    "\xff/\xff",
  ]);
  const tree = await store.tree();
  tree.toggle("/a/");
  expect(await lines(tree)).toEqual([
    "\0",
    "/ 6",
    " a",
    " a-b",
    " a/ 3",
    "  ",
    "  / 1",
    "  b",
    " a0",
    "plain",
    "\xff/ 1",
    "\xff\xff",
  ]);
  expect(await lines(await store.tree("/a-"))).toEqual(["a-b"]);
  expect(await lines(await store.tree("\xff\xff"))).toEqual(["\xff\xff"]);
});

for (const [shape, name] of Object.entries<(digits: string) => string>({
  "in one folder": (digits) => `/a/${digits}`,
  "without a slash": (digits) => digits,
  "in a thousand folders": (digits) => `${digits.slice(0, 4)}/${digits}`,
  "in a folder each": (digits) => `${digits}/key`,
})) {
  test(`a million keys ${shape} are listed a page at a time`, async () => {
    const store = new Keys(numbered(1_000_000, name));
    const tree = await store.tree();
    const first = await lines(tree);
    expect(tree.view.value.total).toBe(1_000_000);
    expect(first.at(-1)?.trim()).toBe("…");
    expect(store.returned).toBeLessThan(1500);
    expect(store.requests).toBeLessThan(shape === "in a thousand folders" ? PAGE_ENTRIES + 10 : 10);
    tree.more(tree.view.value.rows.at(-1)?.key ?? "");
    expect((await lines(tree)).length).toBeGreaterThanOrEqual(first.length + PAGE_ENTRIES);
  });
}

test("only what may be read is asked for", async () => {
  const readable = union([
    prefixSpan("/app/a/"),
    keySpan("/app/k"),
    { start: "/b/2", end: "/b/4" },
    prefixSpan("/none/"),
  ]);
  const store = new Keys(
    ["/app/a/1", "/app/b", "/app/k", "/app/k2", "/b/1", "/b/2", "/b/3", "/b/4", "/c"],
    readable,
  );
  const tree = await store.tree();
  tree.reveal("/app/k");
  tree.toggle("/b/");
  expect(await lines(tree)).toEqual(["/ 4", " app/ 2", "  a/ 1", "  k", " b/ 2", "  2", "  3"]);
});

test("changes at any moment leave the tree as a new one would be", async () => {
  for (let seed = 1; seed <= 50; seed++) {
    let state = seed;
    const random = (below: number) => (state = (state * 48271) % 2147483647) % below;
    const key = () => `${random(3)}${["", "/"][random(2)]}${random(9)}${["", "/a", "/b"][random(3)]}`;
    const store = new Keys([...new Set(Array.from({ length: 40 }, key))]);
    const open = (tree: Tree) => ["0/", "1/", "1/1/"].forEach((folder) => tree.reveal(folder));
    const tree = new Tree("", ALL, store.read);
    let changes = 60;
    store.meanwhile = () => {
      if (changes-- <= 0) return;
      const changed = key();
      store.keys = store.keys.includes(changed)
        ? store.keys.filter((other) => other !== changed)
        : [...store.keys, changed].sort();
      tree.touch([changed]);
    };
    open(tree);
    await lines(tree);
    changes = 0;
    const fresh = await store.tree();
    for (const shown of [tree, fresh]) for (const stored of store.keys) shown.reveal(stored);
    expect(await lines(tree), `seed ${seed}`).toEqual(await lines(fresh));
  }
});

test("a folder that keeps growing holds a bounded number of rows", async () => {
  const store = new Keys(["0"]);
  const tree = await store.tree();
  for (let round = 1; round <= 10; round++) {
    store.keys = ["0", ...numbered(round * 300, (digits) => `k${digits}`)];
    tree.touch(store.keys.slice(-300));
    expect((await lines(tree)).length).toBeLessThan(700);
  }
  expect(tree.view.value.total).toBe(3001);
});

test("it lists again if the watch began after the listing, and after an error", async () => {
  const store = new Keys(["a", "b"]);
  const tree = await store.tree();
  store.keys = ["b", "c"];
  tree.followFrom(1n);
  expect(await lines(tree)).toEqual(["a", "b"]);
  store.meanwhile = () => {
    store.meanwhile = () => undefined;
    throw unreachable();
  };
  tree.followFrom(2n);
  await expect.poll(() => tree.view.value.rows.map(({ key }) => key)).toEqual(["b", "c"]);
});

test("a write takes both permissions", () => {
  const rights = rightsOf({
    isRoot: false,
    permissions: [
      { key: btoa("a"), range_end: btoa("c") },
      { permType: "WRITE", key: btoa("b"), range_end: btoa("f") },
      { permType: "READWRITE", key: btoa("c") },
      { key: btoa("x"), range_end: btoa("\0") },
    ],
  });
  expect(rights).toEqual({
    read: [
      { start: "a", end: "c\0" },
      { start: "x", end: NO_END },
    ],
    write: [{ start: "b", end: "c\0" }],
  });
});
