import { readFile } from "node:fs/promises";
import type { Page } from "@playwright/test";
import type { Header, KeyValue } from "../../src/api/types";
import { concat, fromBase64, prefixRange, utf8 } from "../../src/lib/bytes";
import { b64, type Cluster, expect, screenshots, signIn, test } from "../support";
import samples from "../unit/keys/kubernetes-samples.json" with { type: "json" };

const button = (page: Page, name: string) => page.getByRole("button", { name, exact: true });
const dialog = (page: Page) => page.getByRole("dialog");
const rows = (page: Page) => page.getByRole("treeitem");
const value = (page: Page) => page.getByRole("group", { name: "Value" });
const editor = (page: Page) => page.getByRole("textbox", { name: "Value" });
const changes = (page: Page) => page.getByRole("region", { name: "Changes" });
const live = (page: Page) => expect(changes(page).getByText("Live", { exact: true })).toBeVisible();

async function confirm(page: Page, action: string): Promise<void> {
  await dialog(page).getByRole("button", { name: action, exact: true }).click();
  await expect(dialog(page)).toBeHidden();
}

async function edit(page: Page, text: string): Promise<void> {
  await button(page, "Edit").click();
  await editor(page).fill(text);
  await button(page, "Review").click();
}

/** An attempt may go to a dead leader, and time out. */
async function saveUntilDone(page: Page): Promise<void> {
  await expect(async () => {
    if (await dialog(page).isVisible())
      await page.getByRole("button", { name: /^(Save|Try again)$/ }).click({ timeout: 1000 });
    await expect(dialog(page)).toBeHidden({ timeout: 1000 });
  }).toPass();
}

async function stored(cluster: Cluster, prefix: string): Promise<KeyValue[]> {
  return (await cluster.call<{ kvs?: KeyValue[] }>("kv/range", prefixRange(utf8(prefix)))).kvs ?? [];
}

async function putMany(cluster: Cluster, prefix: string, count: number): Promise<void> {
  const puts = Array.from({ length: count }, (_, n) => ({
    request_put: { key: b64(prefix + String(n).padStart(3, "0")), value: b64(`${n}`) },
  }));
  while (puts.length > 0) await cluster.call("kv/txn", { success: puts.splice(0, 32) });
}

async function compact(cluster: Cluster): Promise<void> {
  const { header } = await cluster.call<{ header: Header }>("kv/range", { key: b64("x") });
  await cluster.call("kv/compaction", { revision: header.revision, physical: true });
}

const grant = async (cluster: Cluster) =>
  (await cluster.call<{ ID: string }>("lease/grant", { TTL: 3600 })).ID;

test("keys are browsed by keyboard, searched, and shown in their formats", async ({ page, start }) => {
  const cluster = await start();
  await page.goto(cluster.console("#/keys"));
  await expect(page.getByText("There are no keys yet")).toBeVisible();
  await live(page);
  await cluster.put("/a", "");
  await cluster.put("/app/config", '{"id":18446744073709551615,"on":true}');
  await cluster.put("/registry/pods/shop/web-0", fromBase64(samples.Pod.stored));
  await cluster.put(
    "/registry/secrets/shop/db",
    concat([utf8("k8s:enc:aescbc:v1:key1:"), Uint8Array.of(200, 1)]),
  );
  await putMany(cluster, "/jobs/", 300);
  await expect(rows(page)).toHaveText(["/ 304", "a", "app/ 1", "jobs/ 300", "registry/ 2"]);

  await page.getByRole("searchbox").press("ArrowDown");
  for (const key of ["ArrowDown", "ArrowDown", "ArrowRight"]) await page.keyboard.press(key);
  await expect(rows(page).nth(3)).toHaveText("config");
  for (const key of ["ArrowDown", "Enter"]) await page.keyboard.press(key);
  await expect(value(page)).toContainText('"id": 18446744073709551615,');
  await button(page, "YAML").click();
  await page.reload();
  await expect(value(page)).toContainText("id: 18446744073709551615");
  await button(page, "Hex").click();
  await expect(value(page)).toContainText("7b 22 69 64");

  await page.getByRole("searchbox").fill("/jobs/");
  await expect(rows(page).first()).toHaveText("000");
  await expect(async () => {
    await page.getByRole("tree").press("End");
    expect(await rows(page).last().textContent()).toBe("299");
  }).toPass();
  expect(await rows(page).count()).toBeLessThan(100);
  await page.getByRole("searchbox").fill("/jobs/x");
  await expect(page.getByText("No key has this prefix")).toBeVisible();

  await page.goto(cluster.console("#/keys?key=/registry/secrets/shop/db"));
  await expect(page.getByText("with the provider aescbc v1 and the key key1")).toBeVisible();
  await page.goto(cluster.console("#/keys?key=/registry/pods/shop/web-0"));
  await expect(value(page)).toContainText("image: nginx:1.27");
  await expect(page.getByRole("treeitem", { selected: true })).toHaveText("web-0");
  await screenshots(page, "keys-pod");
  await cluster.put(
    "/registry/pods/shop/web-0",
    JSON.stringify(Array.from({ length: 200_000 }, (_, n) => n)),
  );
  await expect(page.getByText("of the value is shown")).toBeVisible();
});

test("markup and binary bytes stay text, and survive an edit", async ({ page, start }) => {
  const cluster = await start();
  const markup = '<img src=x onerror="alert(1)">';
  const binary = concat([utf8(`${markup}\u202e%+#&`), Uint8Array.of(0xff, 0)]);
  const lease = await grant(cluster);
  await cluster.put(binary, concat([Uint8Array.of(0, 0xfe, 13), utf8(markup)]));
  await cluster.put("crlf", `${markup}\r\nb\r\n`, lease);
  await page.goto(cluster.console("#/keys"));
  await rows(page).first().click();
  await page.reload();
  await expect(page.getByRole("heading", { name: String.raw`${markup}\u{202e}%+#&\xff\x00` })).toBeVisible();
  await button(page, "Edit").click();
  await expect(editor(page)).toHaveValue(String.raw`\x00\xfe\r${markup}`);
  await editor(page).press("End");
  await editor(page).pressSequentially("\\x80");
  await screenshots(page, "keys-editor");
  await editor(page).press("Control+Enter");
  await expect(dialog(page).locator("ins")).toContainText(markup);
  await confirm(page, "Save");
  expect(await cluster.get(binary)).toEqual(
    concat([Uint8Array.of(0, 0xfe, 13), utf8(markup), Uint8Array.of(0x80)]),
  );

  await rows(page).last().click();
  await expect(value(page)).toContainText(`${markup}\\r`);
  await edit(page, `${markup}\nc\n`);
  await expect(dialog(page)).toContainText("keeps its lease");
  await confirm(page, "Save");
  expect(await stored(cluster, "crlf")).toMatchObject([{ value: b64(`${markup}\r\nc\r\n`), lease }]);
  await expect(page.locator("main img")).toHaveCount(0);
});

test("a key is created, edited against a conflict, deleted and restored", async ({ page, start }) => {
  const cluster = await start();
  await page.goto(cluster.console("#/keys?prefix=/app/"));
  await button(page, "New key").click();
  await page.getByRole("textbox", { name: "Key" }).fill("/app/db");
  await editor(page).fill('{"host":"a","pool":1}');
  await page.getByLabel("Time to live").fill("3600");
  await button(page, "Review").click();
  await confirm(page, "Create");
  expect((await stored(cluster, "/app/db"))[0]?.lease).toBeDefined();

  await edit(page, '{"host":"a","pool":');
  await expect(dialog(page)).toContainText("The value was JSON, and no longer is");
  await confirm(page, "Cancel");
  await editor(page).fill('{"host":"a","pool":2}');
  await button(page, "Review").click();
  await cluster.put("/app/db", '{"host":"b","pool":1}');
  await button(page, "Save").click();
  await expect(page.getByRole("figure", { name: "What changed meanwhile" }).locator("ins")).toHaveText(
    '"host": "b",',
  );
  expect(await cluster.get("/app/db")).toEqual(utf8('{"host":"b","pool":1}'));
  await screenshots(page, "keys-conflict");
  await page.keyboard.press("Escape");
  await button(page, "Close the key").click();
  await rows(page).first().click();
  await expect(editor(page)).toHaveValue('{"host":"a","pool":2}');
  await button(page, "Review").click();
  await button(page, "Save").click();
  await expect(button(page, "Save anyway")).toBeDisabled();
  await page.getByLabel("I have seen the other change").check();
  await confirm(page, "Save anyway");

  await button(page, "Delete").click();
  await confirm(page, "Delete");
  await expect(page.getByText("No key has this prefix")).toBeVisible();
  await page.getByRole("link", { name: "its history" }).click();
  const revisions = page.getByRole("list", { name: "Revisions" }).getByRole("link");
  await expect(revisions).toHaveText([/5 deleted/, /4 changed/, /3 changed/, /2 created/]);
  await revisions.nth(2).click();
  await expect(page.getByRole("figure").locator("del")).toHaveText('"host": "a",');
  await screenshots(page, "keys-history");
  await button(page, "Restore this value").click();
  await confirm(page, "Restore");
  expect(await cluster.get("/app/db")).toEqual(utf8('{"host":"b","pool":1}'));

  await compact(cluster);
  await page.goto(cluster.console("#/keys?key=/app/db&view=history&revision=3"));
  await page.reload();
  await expect(page.getByText("Revision 3 has been compacted")).toBeVisible();
  await expect(page.getByText("before revision 6 has been compacted")).toBeVisible();
});

test("a prefix is exported, deleted and imported", async ({ page, start }) => {
  const cluster = await start({ flags: ["--max-txn-ops=32"] });
  await putMany(cluster, "/a/", 150);
  await cluster.put(concat([utf8("/a/"), Uint8Array.of(0xff)]), Uint8Array.of(0, 0x80));
  await cluster.put("/a/empty", "");
  await cluster.put("/a/lock", "held", await grant(cluster));
  await cluster.put("/b", "other");
  const contents = async () => (await stored(cluster, "/a/")).map(({ key, value }) => ({ key, value }));
  const original = await contents();
  await page.goto(cluster.console("#/keys?prefix=/a/"));
  await button(page, "Export").click();
  const download = page.waitForEvent("download");
  await confirm(page, "Export");
  const exported = await readFile(await (await download).path(), "utf8");
  const ctl = (prefix: string) => cluster.ctl("get", "--prefix", prefix, "-w", "json");
  expect(exported.replaceAll("\n", "")).toBe((await ctl("/a/")).trim());
  const everything = await ctl("/");

  await button(page, "Delete all").click();
  await page.getByLabel("Type the prefix").fill("/a/");
  await expect(button(page, "Delete 153 keys")).toBeEnabled();
  await cluster.put("/a/late", "x");
  await button(page, "Delete 153 keys").click();
  await expect(dialog(page)).toContainText("Nothing was deleted");
  await confirm(page, "Delete 154 keys");
  await cluster.put("/a/000", "0");
  await cluster.put("/a/001", "different");

  await button(page, "Import").click();
  const choose = (text: string) =>
    dialog(page)
      .locator("input[type=file]")
      .setInputFiles({ name: "keys.json", mimeType: "application/json", buffer: Buffer.from(text) });
  await choose(everything);
  await expect(dialog(page)).toContainText("1 key, such as /b, outside the prefix /a/");
  await choose(exported);
  await expect(dialog(page).getByRole("definition")).toHaveText(["150", "1", "1"]);
  await button(page, "/a/001").click();
  await expect(dialog(page).locator("del")).toHaveText("different");
  await screenshots(page, "keys-import");
  await page.getByLabel("Also create 1 key that had a lease").check();
  await cluster.put("/a/100", "came between");
  await button(page, "Write 152 keys").click();
  await expect(dialog(page)).toContainText("Wrote 151 of 152 keys");
  await expect(dialog(page).getByRole("listitem")).toHaveText(["/a/100"]);
  expect(await cluster.get("/a/100")).toEqual(utf8("came between"));
  await button(page, "Compare again").click();
  await button(page, "Write 1 key").click();
  await expect(dialog(page)).toContainText("Wrote 1 of 1 key");
  expect(await contents()).toEqual(original);
});

test("a user sees and changes only what their roles permit", async ({ page, start }) => {
  const cluster = await start();
  for (const key of ["/app/a", "/app/b", "/other/secret", "/team/x"]) await cluster.put(key, "1");
  await cluster.addUser("ann", "secret", { "/app/": "READ" });
  await cluster.enableAuth();
  await page.goto(cluster.console("#/keys"));
  await signIn(page, "ann", "secret");
  const refused: string[] = [];
  page.on("response", (response) => response.status() === 403 && refused.push(response.url()));
  await expect(rows(page)).toHaveText(["/ 2", "app/ 2", "a", "b"]);
  await rows(page).last().click();
  await live(page);
  await cluster.put("/other/secret", "2");
  await cluster.put("/app/b", "2");
  await expect(value(page)).toHaveText("2");
  await expect(changes(page).getByRole("link")).toHaveText(["/app/b"]);
  await expect(page.getByRole("button", { name: /Edit|Delete|New key|Import/ })).toHaveCount(0);
  await screenshots(page, "keys-reader");
  await page.goto(cluster.console("#/keys?prefix=/other/&key=/other/secret"));
  await expect(page.getByText("You may not read keys with this prefix")).toBeVisible();
  await expect(page.getByText("You may not see this key")).toBeVisible();

  await cluster.call("auth/role/grant", {
    name: "ann",
    perm: { permType: "READWRITE", key: b64("/team/x") },
  });
  await page.goto(cluster.console("#/keys?key=/team/x"));
  await edit(page, "2");
  await confirm(page, "Save");
  await expect(rows(page)).toHaveText(["/ 3", "app/ 2", "team/ 1", "x"]);
  await live(page);
  await cluster.put("/team/x", "3");
  await expect(value(page)).toHaveText("3");
  expect(refused).toEqual([]);
});

test("editing goes on when the leader is killed, and reading without a quorum", async ({ page, start }) => {
  const cluster = await start({ members: 3 });
  await cluster.put("k", "1");
  const leader = await cluster.leader();
  const [serving = leader, third = leader] = cluster.members.filter((member) => member !== leader);
  await page.goto(serving.console("#/keys?key=k"));
  await live(page);
  await edit(page, "2");
  await leader.kill();
  await saveUntilDone(page);
  await expect(value(page)).toHaveText("2");

  await third.kill();
  await page.reload();
  await expect(value(page)).toHaveText("2");
  await edit(page, "3");
  await button(page, "Save").click();
  await expect(dialog(page)).toContainText("It is not known whether the change was made");
  await expect(page.getByText("This member does not reach a quorum")).toBeVisible();
  await screenshots(page, "keys-no-quorum");
  await Promise.all([leader.start(), third.start()]);
  await expect(page.getByText("This member does not reach a quorum")).toBeHidden();

  // The stream resumes with what happened while its member was down.
  await serving.kill();
  await expect(changes(page)).toContainText("Reconnecting");
  await expect(() => cluster.put("missed", "x")).toPass();
  await serving.start();
  await expect(changes(page)).toContainText("missed");
  await saveUntilDone(page);
  expect(await stored(cluster, "k")).toMatchObject([{ value: b64("3"), version: "3" }]);
  await expect(rows(page)).toHaveText(["k", "missed"]);
});

test("a hidden tab holds no stream, and catches up after a compaction", async ({ page, start }) => {
  const cluster = await start();
  await cluster.put("old", "1");
  const hide = (hidden: boolean) =>
    page.evaluate((value) => {
      Object.defineProperty(document, "hidden", { value, configurable: true });
      document.dispatchEvent(new Event("visibilitychange"));
    }, hidden);
  await page.goto(cluster.console("#/keys"));
  await live(page);
  await expect(rows(page)).toHaveText(["old"]);
  await Promise.all([
    page.waitForEvent("requestfailed", (request) => request.url().endsWith("/watch")),
    hide(true),
  ]);
  await cluster.call("kv/deleterange", { key: b64("old") });
  await cluster.put("new", "1");
  await compact(cluster);
  await hide(false);
  await expect(changes(page)).toContainText("they were compacted");
  await expect(rows(page)).toHaveText(["new"]);
});

test("revisions above 2^53 stay exact, and plain text in an export is not imported unasked", async ({
  page,
  start,
}, info) => {
  const cluster = await start();
  await cluster.ctl("snapshot", "save", info.outputPath("db"));
  await cluster.member(0).restore(info.outputPath("db"), `--bump-revision=${2n ** 60n}`, "--mark-compacted");
  for (const text of ["old", "older"]) await cluster.put("flag", text);
  await page.goto(cluster.console("#/keys?key=flag"));
  await live(page);
  await edit(page, "false");
  await confirm(page, "Save");
  await changes(page).getByRole("link").click();
  await expect(
    page.getByRole("heading", { name: `Revision ${(await stored(cluster, "flag"))[0]?.mod_revision}` }),
  ).toBeVisible();
  await button(page, "Export").click();
  const download = page.waitForEvent("download");
  await confirm(page, "Export");
  const exported = await readFile(await (await download).path(), "utf8");
  expect(exported).toContain(b64("false"));

  await button(page, "Import").click();
  const choose = (field: string) =>
    dialog(page)
      .locator("input[type=file]")
      .setInputFiles({
        name: "keys.json",
        mimeType: "application/json",
        buffer: Buffer.from(exported.replace(b64("false"), field)),
      });
  await choose("true");
  await expect(dialog(page)).toContainText(String.raw`“true” is written as \xb6\xbb\x9e`);
  await expect(button(page, "Write 1 key")).toBeDisabled();
  await screenshots(page, "keys-doubts");
  await page.getByLabel("They are base64").check();
  await expect(button(page, "Write 1 key")).toBeEnabled();
  await choose(b64("true"));
  await button(page, "Write 1 key").click();
  await expect(dialog(page)).toContainText("Wrote 1 of 1 key");
  expect(await cluster.get("flag")).toEqual(utf8("true"));
});

test("pasted text keeps its backslashes, and gets the value's line endings", async ({
  page,
  context,
  start,
}) => {
  const cluster = await start();
  await context.grantPermissions(["clipboard-write"]);
  const values = { text: utf8("\ufeffa\u3000\u00a0\u2028\x1bb\r\n"), latin1: Uint8Array.of(0xe4, 13, 10) };
  for (const [key, before] of Object.entries(values)) {
    await cluster.put(key, before);
    await page.goto(cluster.console(`#/keys?key=${key}`));
    await button(page, "Edit").click();
    for (const keys of ["Control+a", "Control+x", "Control+v"]) await editor(page).press(keys);
    await page.evaluate(() => navigator.clipboard.writeText("\\\\host\\new\\table\nb"));
    for (const keys of ["Control+v", "Enter", "Control+Enter"]) await editor(page).press(keys);
    await confirm(page, "Save");
    expect(await cluster.get(key)).toEqual(concat([before, utf8("\\\\host\\new\\table\r\nb\r\n")]));
  }
});

test("keys are found by a part of their name, and a busy prefix is deleted", async ({ page, start }) => {
  const cluster = await start();
  await putMany(cluster, "/a/", 2100);
  await putMany(cluster, "/b/Über-", 101);
  await page.goto(cluster.console("#/keys?prefix=über"));
  await button(page, "Find by name").click();
  await button(page, "Find").click();
  await expect(dialog(page)).toContainText("100 matches in 2,200 keys");
  await screenshots(page, "keys-find");
  await button(page, "Search on").click();
  await dialog(page).getByRole("link", { name: "/b/Über-100" }).click();
  await expect(value(page)).toHaveText("100");

  await page.goto(cluster.console("#/keys?prefix=/b/"));
  await page.route("**/api/kv/txn", async (route) => {
    if (route.request().postData()?.includes("delete")) await cluster.put("/b/busy", "");
    await route.continue();
  });
  await button(page, "Delete all").click();
  await page.getByLabel("Type the prefix").fill("/b/");
  await button(page, "Delete 101 keys").click();
  await page.getByLabel("Also delete the keys that are written meanwhile").check();
  await confirm(page, "Delete");
  expect(await stored(cluster, "/b/")).toEqual([]);
});
