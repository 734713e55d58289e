// The pages of usage, leases, watches and locks.
import { concat, utf8 } from "../../src/lib/bytes";
import { formatId } from "../../src/lib/format";
import { b64, type Cluster, expect, ROOT_PASSWORD, screenshots, signIn, test } from "../support";

const MARKUP = "<img src=x onerror=alert(1)>";
const ODD = concat([utf8(`/odd/${MARKUP}\u202e`), Uint8Array.of(0xff)]);
const ODD_SHOWN = `/odd/${MARKUP}\\u{202e}\\xff`;
const AGENT = `<b>agent</b>`;

/** Calls the first member as a client whose user agent is markup. */
async function asAgent(cluster: Cluster, path: string, request: object, token = ""): Promise<Response> {
  const headers = { "User-Agent": AGENT, ...(token && { Authorization: token }) };
  const url = `${cluster.member(0).url}/v3/${path}`;
  const response = await fetch(url, { method: "POST", headers, body: JSON.stringify(request) });
  expect(response.status).toBe(200);
  return response;
}

test("usage shows sizes, load and slow requests, and names a missing member", async ({ page, start }) => {
  const cluster = await start({ members: 3, flags: ["--warning-unary-request-duration=1ns"] });
  for (const key of ["/app/big", "/app/big", "/app/web/a", "/app/web/b"])
    await cluster.put(key, "v".repeat(20_480));
  await cluster.put(ODD, "v".repeat(30_000));
  await page.goto(cluster.console("#/usage"));
  const [map, table] = [
    page.getByRole("group", { name: "Treemap" }),
    page.getByRole("table", { name: "Prefixes" }),
  ];
  await expect(table.getByRole("row", { name: "/app/" })).toContainText(/80\.\d KiB.*3.*20 KiB/);
  await expect(table.getByRole("link", { name: ODD_SHOWN, exact: true })).toBeVisible();

  await map.getByRole("link", { name: /^\/app\/: 80/ }).press("Enter");
  await expect(page.getByRole("navigation", { name: "Prefix" })).toBeFocused();
  await expect(page).toHaveURL(cluster.console("#/usage?prefix=/app/"));
  await page.reload();
  await expect(table.getByRole("row", { name: "web/" })).toContainText("50%");
  await expect(table.getByRole("link", { name: "Browse /app/web/" })).toHaveAttribute(
    "href",
    "#/keys?prefix=/app/web/",
  );
  await expect(map.getByRole("link", { name: "/app/big" })).toHaveAttribute("href", "#/keys?key=/app/big");

  await page.getByRole("link", { name: "All keys" }).click();
  await page.getByRole("link", { name: "Traffic", exact: true }).click();
  const slow = page.getByRole("table", { name: "Slow requests" }).getByRole("row", { name: AGENT }).first();
  await expect(async () => {
    await (await asAgent(cluster, "kv/range", { key: b64(ODD) })).text();
    await expect(table).toContainText(MARKUP, { timeout: 300 });
    await expect(page.getByRole("table", { name: "Clients" })).toContainText(AGENT, { timeout: 300 });
    await expect(slow.getByRole("img", { name: /confirm .* read / })).toBeVisible({ timeout: 300 });
    await expect(slow).toContainText(`key:"/odd/${MARKUP}\\u202e\\xff"`, { timeout: 300 });
  }).toPass({ intervals: [0] });

  await cluster.member(2).kill();
  await expect(page.getByRole("status").filter({ hasText: "is not counted" })).toContainText("m3: ");
  await screenshots(page, "usage");
  await page.getByLabel("Member", { exact: true }).selectOption("Clients of m2");
  await expect(page).toHaveURL(new RegExp(`member=${formatId(cluster.member(1).id)}`));
  await expect(table.or(page.getByText("No traffic for keys"))).toBeVisible();
  await expect(page.getByText("is not counted")).toBeHidden();
  await expect(page.getByText(AGENT)).toHaveCount(0);
});

test("leases are paged, and one is revoked with the keys that the dialog lists", async ({ page, start }) => {
  const cluster = await start();
  await page.goto(cluster.console("#/leases"));
  await expect(page.getByText("No leases")).toBeVisible();
  await Promise.all(
    Array.from({ length: 50 }, (_, n) => cluster.call("lease/grant", { ID: n + 1, TTL: 3600 })),
  );
  // As an unsigned number it comes last, and it does not fit a double.
  const [id, hex] = ["-2", "fffffffffffffffe"];
  await (await asAgent(cluster, "lease/grant", { ID: id, TTL: 3600 })).text();
  for (const key of [ODD, ..."abcdef"]) await cluster.put(key, "", id);
  await expect(page.getByText("51 leases.")).toBeVisible();
  await page.getByRole("button", { name: "Next" }).click();
  const row = page.getByRole("row", { name: hex });
  await expect(row).toContainText(`${ODD_SHOWN}ab` + "and 4 more");
  await expect(row).toContainText(AGENT);
  await expect(row).toContainText(/5\d min.* of 1 h/);
  await screenshots(page, "leases");

  await row.getByRole("button", { name: "Revoke" }).click();
  const dialog = page.getByRole("dialog");
  await expect(dialog.getByRole("listitem")).toHaveText([ODD_SHOWN, ..."abcdef"]);
  await screenshots(page, "leases-revoke");
  await cluster.put("g", "", id);
  await dialog.getByRole("button", { name: "Revoke lease" }).click();
  await expect(dialog.getByRole("alert")).toContainText("nothing was revoked");
  await expect(dialog).toContainText("deletes 8 keys");
  await dialog.getByRole("button", { name: "Revoke lease" }).click();
  await expect(page.getByText("No more leases")).toBeVisible();
  expect(await cluster.get(ODD)).toBeUndefined();
  await page.getByRole("button", { name: "Previous" }).click();
  await expect(page.getByRole("row")).toHaveCount(51);
});

test("watches, locks and elections show who holds and who waits, to root only", async ({ page, start }) => {
  const cluster = await start();
  await cluster.addUser(MARKUP, "secret", { "/": "READWRITE" });
  await cluster.enableAuth();
  await page.goto(cluster.console("#/usage"));
  await signIn(page, MARKUP, "secret");
  for (const name of ["Usage", "Leases", "Watches", "Locks"]) {
    await page.getByRole("link", { name }).click();
    await expect(page.getByText(`You may not see the ${name.toLowerCase()}`)).toBeVisible();
  }
  await screenshots(page, "locks-denied");
  await page.getByRole("button", { name: "Sign out" }).click();
  await signIn(page, "root", ROOT_PASSWORD);
  await expect(page.getByText("No locks or elections")).toBeVisible();

  const locks = page.getByRole("table", { name: "Locks" });
  cluster.spawnCtl([`--user=${MARKUP}:secret`, "lock", "--ttl=600", `/jobs/${MARKUP}\x1b`]);
  cluster.spawnCtl(["elect", "/leader", MARKUP]);
  await expect(locks.getByRole("row", { name: "holds" })).toContainText(
    `/jobs/${MARKUP}\\x1bholds${MARKUP} at 127`,
  );
  cluster.spawnCtl(["lock", "--ttl=600", `/jobs/${MARKUP}\x1b`]);
  await expect(locks.getByRole("row", { name: "waits" })).toContainText("root at 127.0.0.1");
  await expect(page.getByRole("table", { name: "Elections" })).toContainText(`/leaderleads${MARKUP}`);
  await screenshots(page, "locks");

  await locks
    .getByRole("row", { name: "holds" })
    .getByRole("link", { name: /^[\da-f]+$/ })
    .click();
  await page.getByRole("button", { name: "Revoke" }).click();
  await page.getByRole("button", { name: "Revoke lease" }).click();
  await expect(page.getByText("No lease has this ID")).toBeVisible();
  await page.goBack();
  await expect(locks.getByRole("row", { name: "holds" })).toContainText("root at 127.0.0.1");

  const { token } = await cluster.call<{ token: string }>("auth/authenticate", {
    name: MARKUP,
    password: "secret",
  });
  const watch = await asAgent(cluster, "watch", { create_request: { key: b64(ODD) } }, token);
  await page.getByRole("link", { name: "Watches" }).click();
  const row = page.getByRole("row", { name: AGENT });
  await expect(row).toContainText(`key ${ODD_SHOWN}${MARKUP} at 127.0.0.1`);
  await expect(row).toContainText("up to date");

  // This client reads nothing, so the buffers on the way fill up.
  await expect(async () => {
    await cluster.put(ODD, "v".repeat(1_000_000));
    await expect(row).toContainText(/behind\d+ revision/, { timeout: 100 });
  }).toPass({ intervals: [0] });
  await screenshots(page, "watches");
  await page.getByRole("searchbox").fill("nothing");
  await expect(page.getByText("No listed watch matches")).toBeVisible();
  await watch.body?.cancel();
});
