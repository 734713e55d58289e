import type { Page } from "@playwright/test";
import { expect, ROOT_PASSWORD, screenshots, signIn, test } from "../support";

/** A busy machine must not count as a slow disk. */
const flags = ["--unsafe-no-fsync"];

const problems = (page: Page) => page.getByRole("region", { name: "Problems" });
const rows = (page: Page) => page.getByRole("table", { name: "Members" }).getByRole("row");

test("one member with markup in its name is healthy, has charts, and says when it is full", async ({
  page,
  start,
}) => {
  const name = "<img src=x onerror=alert(1)>\u202e";
  const cluster = await start({ flags: [...flags, "--quota-backend-bytes=1048576"] });
  const member = cluster.member(0);
  await member.kill();
  member.flags.push(`--name=${name}`);
  await member.start();
  await page.goto(cluster.console());
  await expect(problems(page)).toHaveText("The cluster is healthy.");
  await expect(rows(page).nth(1)).toContainText("<img src=x onerror=alert(1)>\\u{202e}");
  await expect(rows(page).nth(1)).toContainText(/Leader.*Kontiki \d.* of 1 MiB/);

  await expect(async () => {
    await cluster.put("key", "value");
    await expect(page.getByRole("figure", { name: "Latency" })).toContainText(/Median [\d.]+ [µm]?s/, {
      timeout: 300,
    });
  }).toPass({ intervals: [100] });
  await page.getByLabel("Period").selectOption("30");
  await expect(page).toHaveURL(/#\/cluster\?minutes=30$/);
  await screenshots(page, "cluster-one");

  await expect(cluster.put("large", "x".repeat(1 << 20))).rejects.toThrow("database space exceeded");
  await expect(problems(page).getByRole("alert")).toContainText("NOSPACE is raised for <img src=x");
  await expect(page.locator("main img")).toHaveCount(0);
  await screenshots(page, "cluster-full");
});

test("the page follows the leader's death, the loss of the quorum, and the recovery", async ({
  page,
  start,
}) => {
  const cluster = await start({ members: 3, flags });
  const leader = await cluster.leader();
  const [serving, other] = cluster.members.filter((member) => member !== leader);
  if (!serving || !other) throw new Error("there are three members");
  await page.goto(serving.console());
  await expect(problems(page)).toHaveText("The cluster is healthy.");
  await screenshots(page, "cluster-three");

  await leader.kill();
  await expect(problems(page)).toContainText(
    new RegExp(`${leader.name} cannot be reached.*one more voter fails`),
  );
  await expect(rows(page).filter({ hasText: "Unreachable" })).toContainText(leader.name);
  await expect(rows(page).filter({ has: page.getByText("Leader", { exact: true }) })).toHaveCount(1);

  await other.kill();
  await expect(problems(page).getByRole("alert").first()).toContainText(
    "There is no quorum: it takes 2 of 3 voters",
  );
  await page.reload();
  await expect(problems(page)).toContainText("--force-new-cluster");
  await screenshots(page, "cluster-no-quorum");
  await page.getByRole("navigation").getByRole("link", { name: "Members" }).click();
  await page.getByRole("button", { name: `Remove: ${other.name}` }).click();
  await expect(page.getByRole("dialog")).toContainText("Without a quorum, the cluster can make no change.");
  await expect(page.getByRole("dialog").getByRole("button", { name: "Remove" })).toBeDisabled();

  await other.start();
  await expect(page.getByRole("dialog")).toContainText("The cluster would stop.");
});

test("with auth on and no quorum, anybody sees why, and only root sees names", async ({
  page,
  context,
  start,
}) => {
  const cluster = await start({ members: 3, flags });
  await cluster.enableAuth();
  await page.goto(cluster.console());
  await expect(problems(page)).toContainText("This member sees no problems.");
  await problems(page).getByRole("link", { name: "Sign in" }).click();
  await signIn(page, "root", ROOT_PASSWORD);
  await expect(problems(page)).toHaveText("The cluster is healthy.");

  await Promise.all([cluster.member(1).kill(), cluster.member(2).kill()]);
  await expect(problems(page)).toContainText("m2 and m3 cannot be reached");
  const anybody = await context.newPage();
  await anybody.goto(cluster.console());
  await expect(problems(anybody)).toContainText("There is no quorum: this member reaches 1 of 3 members");
  await expect(rows(anybody).filter({ hasText: "Unreachable" })).toHaveCount(2);
  await expect(anybody.getByRole("main")).not.toContainText(/m2|127\.0\.0\.1/);
  await screenshots(anybody, "cluster-restricted");
});

test("quotas by prefix are shown once they exist, the fullest first, and as text", async ({
  page,
  start,
}) => {
  const prefix = "/<img src=x onerror=alert(1)>\u202e/";
  const cluster = await start({ flags });
  const quotas = page.getByRole("table", { name: "Quotas" }).getByRole("row");
  await page.goto(cluster.console());
  await expect(problems(page)).toHaveText("The cluster is healthy.");
  await expect(quotas).toHaveCount(0);

  await cluster.ctl("quota", "set", "", "--bytes=1MiB");
  await cluster.ctl("quota", "set", prefix, "--bytes=100KiB", "--keys=5");
  await cluster.ctl("quota", "set", "/closed/", "--keys=0");
  for (const name of "abcd") await cluster.put(prefix + name, "x".repeat(10_000));
  await expect(quotas).toHaveText([
    /Prefix/,
    /^\/closed\/.*no quota0 of 0$/,
    /^\/<img src=x onerror=alert\(1\)>\\u\{202e\}\/.* of 100 KiB4 of 5$/,
    /^all keys.* of 1 MiB4, no quota$/,
  ]);
  await expect(quotas.nth(1).getByRole("meter")).toHaveAttribute("aria-valuenow", "100");
  await expect(quotas.nth(2).getByRole("meter").last()).toHaveAttribute("aria-valuenow", "80");
  await expect(problems(page)).toContainText("/<img src=x");
  await expect(page.locator("main img")).toHaveCount(0);
  await screenshots(page, "cluster-quotas");
});
