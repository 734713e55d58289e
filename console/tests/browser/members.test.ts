import { expect, screenshots, signIn, test } from "../support";

test("a member is added, started with the flags shown, promoted, made leader and removed", async ({
  page,
  start,
}) => {
  const cluster = await start();
  const added = await cluster.prepare("m2");
  const dialog = page.getByRole("dialog");
  const row = (name: string) => page.getByRole("row").filter({ has: page.getByText(name, { exact: true }) });
  // The cluster refuses changes in the first seconds of a link.
  const confirm = (name: string) =>
    expect(async () => {
      if (await dialog.isVisible()) await dialog.getByRole("button", { name }).click({ timeout: 1000 });
      await expect(dialog).toBeHidden({ timeout: 1000 });
    }).toPass({ intervals: [100] });

  await page.goto(cluster.console("#/members"));
  await page.getByRole("button", { name: "Add a member" }).click();
  await dialog.getByLabel("Peer URL").fill("nonsense");
  await page.keyboard.press("Enter");
  await expect(dialog).toContainText("Each URL needs a scheme, a host and a port");
  await dialog.getByLabel("Peer URL").fill(added.peerUrl);
  await dialog.getByLabel("Role").selectOption("voter");
  await expect(dialog).toContainText("The cluster stops until the new member has started");
  await screenshots(page, "members-add");
  await dialog.getByLabel("Role").selectOption("learner");
  await expect(dialog).toContainText("The quorum stays 1 of 1 voter.");
  await dialog.getByRole("button", { name: "Add learner" }).click();
  await dialog.getByRole("button", { name: "Done" }).click();

  await expect(row("Never started")).toContainText(added.peerUrl);
  await page.getByRole("button", { name: "Start flags" }).click();
  await dialog.getByLabel("Name").fill("m2");
  await expect(dialog.getByLabel("Flags")).toContainText("--name=m2");
  await screenshots(page, "members-start");
  added.flags = (await dialog.getByLabel("Flags").innerText()).split(" \\\n");
  await page.keyboard.press("Escape");
  await added.start();

  await page.getByRole("button", { name: "Promote: m2" }).click();
  await expect(dialog).toContainText("The quorum becomes 2 of 2 voters, and 2 are reachable.");
  await confirm("Promote");
  await page.getByRole("button", { name: "Make leader: m2" }).click();
  await confirm("Make leader");
  await expect(row("m2").getByText("Leader", { exact: true })).toBeVisible();
  await screenshots(page, "members");

  // Now a follower serves the page.
  await page.getByRole("button", { name: "Make leader: m1" }).click();
  await confirm("Make leader");
  expect((await cluster.leader()).name).toBe("m1");

  await page.getByRole("button", { name: "Remove: m2" }).click();
  await expect(dialog).toContainText("The quorum becomes 1 of 1 voter");
  await screenshots(page, "members-remove");
  await confirm("Remove");
  await expect(row("m2")).toHaveCount(0);
  await expect.poll(() => added.running).toBe(false);

  await cluster.enableAuth();
  await cluster.addUser("ann", "secret", { "/app/": "READ" });
  await signIn(page, "ann", "secret");
  await expect(page.getByText("You may not see the members' details")).toBeVisible();
  await expect(page.getByRole("button", { name: "Add a member" })).toHaveCount(0);
});
