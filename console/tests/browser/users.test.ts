import type { Page } from "@playwright/test";
import { b64, expect, ROOT_PASSWORD, screenshots, signIn, test } from "../support";

const USER = "<img src=x onerror=alert(1)>\u202e";
const SHOWN_USER = String.raw`<img src=x onerror=alert(1)>\u{202e}`;
const ROLE = `<b>"role"</b>&filter=#`;

/** Fills in the open dialog, checks that it says `effect`, and confirms. */
async function confirm(page: Page, action: string, effect: string, fields: Record<string, string> = {}) {
  const dialog = page.getByRole("dialog");
  for (const [label, value] of Object.entries(fields))
    await dialog.getByLabel(label, { exact: true }).fill(value);
  await expect(dialog).toContainText(effect);
  await dialog.getByRole("button", { name: action }).click();
  await expect(dialog).toHaveCount(0);
}

test("users and roles are managed, and their names stay text", async ({ page, start }) => {
  const cluster = await start();
  const button = (name: string) => page.getByRole("button", { name, exact: true });
  const row = (text: string) => page.getByRole("row").filter({ hasText: text });
  await page.goto(cluster.console("#/users"));
  await expect(page.getByText("There are no users yet")).toBeVisible();
  await screenshots(page, "users-empty");

  await button("Add user").click();
  await confirm(page, "Add user", "no keys until", { Name: USER, Password: "one", "Repeat it": "one" });
  await page.getByRole("link", { name: "Roles", exact: true }).click();
  await button("Add role").click();
  await confirm(page, "Add role", "permits nothing", { Name: ROLE });
  await button("Grant permission").click();
  await confirm(page, "Grant permission", String.raw`read: prefix /app/\xff/`, {
    Prefix: String.raw`/app/\xff/`,
  });
  await button("Grant permission").click();
  await page.getByLabel("Access").selectOption("READWRITE");
  await page.getByLabel("Applies to").selectOption("range");
  await page.getByLabel("First key").fill("c");
  await page.getByLabel("End", { exact: true }).fill("a");
  await expect(page.getByText("The end has to come after the first key.")).toBeVisible();
  await screenshots(page, "users-grant");
  await confirm(page, "Grant permission", "from c to before f", { End: "f" });
  await expect(row(ROLE).getByRole("listitem")).toHaveCount(2);
  const { perm } = await cluster.call<{ perm: unknown }>("auth/role/get", { role: ROLE });
  const prefix = (last: string) => b64(Buffer.from(`/app/\xff${last}`, "latin1"));
  expect(perm).toEqual([
    { key: prefix("/"), range_end: prefix("0") },
    { permType: "READWRITE", key: b64("c"), range_end: b64("f") },
  ]);
  await screenshots(page, "users-roles");

  await page.getByRole("link", { name: "Users", exact: true }).click();
  await row(SHOWN_USER).getByRole("button", { name: "Grant role" }).click();
  await page.getByLabel("Role", { exact: true }).selectOption(ROLE);
  await confirm(page, "Grant role", "at once");
  await row(SHOWN_USER).getByRole("link", { name: ROLE }).click();
  await expect(page.getByLabel("Filter roles")).toHaveValue(ROLE);
  await row(ROLE).getByRole("button", { name: "Revoke" }).last().click();
  await confirm(page, "Revoke permission", `This affects 1 user: ${SHOWN_USER}.`);
  await expect(row(ROLE).getByRole("listitem")).toHaveCount(1);
  await expect(page.locator("main img, main b")).toHaveCount(0);

  await page.goBack();
  await button(`Revoke ${ROLE}`).click();
  await confirm(page, "Revoke role", "has no other role");
  await expect(row(SHOWN_USER)).toContainText("none");
  await button("Delete").click();
  await page.keyboard.press("Escape");
  await expect(button("Delete")).toBeFocused();
  await page.keyboard.press("Enter");
  await confirm(page, "Delete user", "refused at once");
  await expect(page.getByText("There are no users yet")).toBeVisible();
  await page.getByRole("link", { name: "Roles", exact: true }).click();
  await row(ROLE).getByRole("button", { name: "Delete" }).click();
  await confirm(page, "Delete role", "No user has this role.");
  await expect(page.getByText("There are no roles yet")).toBeVisible();
});

test("a dialog that is opened right after Escape stays open", async ({ page, start }) => {
  await page.goto((await start()).console("#/users"));
  const add = page.getByRole("button", { name: "Add user" });
  await add.click();
  await expect(page.getByRole("dialog")).toBeVisible();
  await add.first().evaluate(async (opener: HTMLElement) => {
    document.querySelector("dialog")?.requestClose();
    await Promise.resolve();
    opener.click();
    await new Promise((drawn) => requestAnimationFrame(() => requestAnimationFrame(drawn)));
  });
  await expect(page.getByRole("dialog")).toBeVisible();
});

test("authentication is turned on and off without locking the operator out", async ({ page, start }) => {
  const cluster = await start();
  await cluster.addUser("kube-apiserver", "secret", { "/registry/": "READWRITE" });
  await page.goto(cluster.console("#/users"));
  await page.getByRole("button", { name: "Turn authentication on" }).click();
  await expect(page.getByLabel("Password for root")).toBeVisible();
  await screenshots(page, "users-enable");
  await confirm(page, "Turn on", "locked out", { "Password for root": "one", "Repeat it": "one" });
  const root = page.getByRole("row").filter({ hasText: "root you" });
  await expect(root.getByRole("button", { name: "Delete" })).toBeDisabled();
  await expect(cluster.get("a")).rejects.toThrow("user name is empty");
  await screenshots(page, "users");

  await root.getByRole("button", { name: "Change password" }).click();
  await confirm(page, "Change password", "sessions end", { "New password": "two", "Repeat it": "two" });
  await cluster.call("auth/authenticate", { name: "root", password: "two" });
  await page.getByRole("button", { name: "Turn authentication off" }).click();
  await confirm(page, "Turn off", "may then do everything");
  expect(await cluster.get("a")).toBeUndefined();

  await page.getByRole("button", { name: "Turn authentication on" }).click();
  await expect(page.getByRole("button", { name: "Turn on" })).toBeDisabled();
  await page.getByLabel("I have root's password").check();
  await confirm(page, "Turn on", "The user root exists");
  await signIn(page, "root", "two");
  await expect(root).toBeVisible();
});

test("a session that expires loses neither the address nor a form", async ({ page, start }) => {
  const cluster = await start();
  await cluster.enableAuth();
  const endSessions = () => cluster.call("auth/user/changepw", { name: "root", password: ROOT_PASSWORD });
  await page.goto(cluster.console("#/users?view=roles"));
  await signIn(page, "root", ROOT_PASSWORD);
  await page.getByRole("button", { name: "Add role" }).click();
  await page.getByLabel("Name").fill("half typed");
  await endSessions();
  await expect(page.getByRole("dialog", { name: "Sign in again" })).toContainText("Your session has expired");
  await screenshots(page, "expired");
  await signIn(page, "root", ROOT_PASSWORD);
  await confirm(page, "Add role", "permits nothing");
  await expect(page.getByRole("row").filter({ hasText: "half typed" })).toBeVisible();

  await endSessions();
  await page.reload();
  await signIn(page, "root", ROOT_PASSWORD);
  await expect(page.getByRole("table", { name: "Roles" })).toBeVisible();
});
