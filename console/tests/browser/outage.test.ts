import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { connect } from "node:net";
import type { Page } from "@playwright/test";
import type { Overview } from "../../src/cluster/overview";
import { utf8 } from "../../src/lib/bytes";
import { b64, expect, ROOT_PASSWORD, screenshots, signIn, test } from "../support";
import { addTls } from "../support/tls";

const problems = (page: Page) => page.getByRole("region", { name: "Problems" });

async function act(page: Page, opener: string, action: string, fill?: () => Promise<void>): Promise<void> {
  await page.getByRole("button", { name: opener }).click();
  await fill?.();
  await page.getByRole("dialog").getByRole("button", { name: action }).click();
  await expect(page.getByRole("dialog")).toBeHidden();
}

test("each page shows NOSPACE, and the console alone ends it", async ({ page, start }) => {
  const cluster = await start({ flags: ["--unsafe-no-fsync", "--quota-backend-bytes=1000000"] });
  const put = () => cluster.put("/blob/a", randomBytes(600_000));
  await put();
  await expect(put()).rejects.toThrow("space exceeded");
  for (const name of ["usage", "leases", "watches", "locks", "members", "users", "keys?prefix=/blob/"]) {
    await page.goto(cluster.console(`#/${name}`));
    await expect(page.getByRole("alert")).toContainText(/NOSPACE.*now uses 6\d%/);
  }
  await screenshots(page, "keys-alarm");
  await expect(async () => {
    const { members } = await cluster.call<Overview>("kontiki/overview/get", { history_seconds: 600 });
    expect(members?.[0]?.report?.samples?.some(({ failures }) => failures)).toBe(true);
  }).toPass();
  await act(page, "Delete all", "Delete 1 key", () => page.getByLabel("Type the prefix").fill("/blob/"));
  await page.getByRole("link", { name: "See what to do" }).click();
  await act(page, "Compact", "Compact");
  await expect(problems(page)).toContainText(/now uses \d%/);
  await screenshots(page, "cluster-alarm");

  await cluster.call("maintenance/alarm", { action: "ACTIVATE", alarm: "CORRUPT", memberID: "5" });
  await act(page, "Disarm NOSPACE", "Disarm");
  await expect(put()).rejects.toThrow("corrupt");
  await act(page, "Disarm CORRUPT", "Disarm", () => page.getByLabel("No member has").check());
  await put();
});

test("a member that starts without a quorum serves operators, and makes clients wait", async ({
  newContext,
  start,
}) => {
  const cluster = await start({ members: 2 });
  const [member, other] = [cluster.member(0), cluster.member(1)];
  await cluster.put("key", "value");
  // Without a quorum, a member applies only what it knows to be committed. The next entry takes that to the disk.
  await cluster.put("next", "value");
  const { origin, options } = await addTls(member, "root");
  await Promise.all([member.kill(), other.kill()]);
  await member.start("/console/");

  // gRPC's balancers take a connection for usable once the server has sent its settings.
  const grpc = connect(Number(new URL(member.url).port), "127.0.0.1");
  grpc.write("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0");
  const greeted = once(grpc, "data");
  const page = await (await newContext(options)).newPage();
  for (const base of [member.url, origin]) {
    await page.goto(`${base}/console/`);
    await expect(problems(page)).toContainText("There is no quorum");
  }
  const download = page.waitForEvent("download");
  await act(page, "Save a snapshot", "Save", () =>
    expect(page.getByRole("dialog")).toContainText(/complete\.This member has no leader/),
  );
  const read = member.call("kv/range", { key: b64("key"), serializable: true });
  expect(await Promise.race([greeted, read, cluster.ctl("top", "--once")])).toContain("There is no quorum");

  await other.start();
  await Promise.all([greeted, read]);
  grpc.destroy();
  await other.kill();
  await member.restore(await (await download).path());
  expect(await cluster.get("key")).toEqual(utf8("value"));
});

test("a member that has never served says why, and shows no data", async ({ page, start }) => {
  const cluster = await start({ members: 0 });
  const members = [await cluster.prepare("a"), await cluster.prepare("b")];
  for (const member of members)
    member.flags = [`--initial-cluster=${members.map(({ name, peerUrl }) => `${name}=${peerUrl}`).join()}`];
  await cluster.member(0).start("/console/");
  await page.goto(cluster.console());
  await expect(page.getByRole("alert")).toContainText("waits for a quorum");
  await cluster.member(1).start();
  await expect(page.getByRole("table", { name: "Members" })).toContainText("Leader");
});

test("authentication holds on a member that starts without a quorum", async ({ page, start }) => {
  const cluster = await start({ members: 2 });
  await cluster.enableAuth();
  await page.goto(cluster.console("#/sign-in"));
  await signIn(page, "root", ROOT_PASSWORD);
  await expect(page.getByRole("button", { name: "Compact" })).toBeVisible();
  await Promise.all(cluster.members.map((member) => member.kill()));
  await cluster.member(0).start("/console/");
  await page.reload();
  await expect(problems(page)).toContainText("There is no quorum");
  const anonymous = await page.request.post(cluster.console("api/kv/range"), {
    headers: { "Kontiki-Console": "1" },
    data: { key: b64("key"), serializable: true },
  });
  expect(await anonymous.text()).toContain("user name is empty");
});
