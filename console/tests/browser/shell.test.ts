import { expect, ROOT_PASSWORD, screenshots, signIn, test } from "../support";

test("a user signs in by password, stays at the address, and signs out", async ({ page, start }) => {
  const cluster = await start();
  await cluster.enableAuth();
  await page.goto(cluster.console("#/users?view=roles"));
  await page.getByLabel("User", { exact: true }).fill("root");
  await page.getByLabel("Password").fill("wrong");
  await page.keyboard.press("Enter");
  await expect(page.getByRole("alert")).toHaveText("The user name or the password is wrong.");
  await screenshots(page, "sign-in");

  await signIn(page, "root", ROOT_PASSWORD);
  await page.reload();
  await expect(page).toHaveURL(cluster.console("#/users?view=roles"));
  await page.getByRole("button", { name: "Sign out" }).click();
  await expect(page.getByRole("heading", { name: "Sign in" })).toBeVisible();
  expect(await page.evaluate(() => sessionStorage.length)).toBe(0);
});

test("the console says when its member is gone, and links to the others", async ({ page, start }) => {
  const cluster = await start({ members: 3 });
  await page.goto(cluster.console("#/users"));
  await expect(page).toHaveTitle("Users and roles · m1 · Kontiki");
  await cluster.member(0).kill();
  const notice = page
    .getByRole("alert")
    .filter({ hasText: "The member m1 that serves this console does not respond" });
  await expect(notice.getByRole("link", { name: "m2" })).toHaveAttribute(
    "href",
    cluster.member(1).console("#/users"),
  );
  await screenshots(page, "member-gone");
  await cluster.member(0).start();
  await expect(notice).toBeHidden();
});

test("the menu and the theme work by keyboard on a phone", async ({ page, start }) => {
  const cluster = await start();
  await page.setViewportSize({ width: 390, height: 800 });
  await page.goto(cluster.console("#/nowhere"));
  await expect(page.getByText("There is no such page")).toBeVisible();
  await expect(page.getByRole("navigation", { name: "Pages" })).toBeHidden();
  await page.getByRole("button", { name: "Menu" }).press("Enter");
  await page.getByRole("button", { name: "Switch to the dark theme" }).press("Enter");
  await page.getByRole("link", { name: "Users and roles" }).press("Enter");
  await expect(page.getByRole("navigation", { name: "Pages" })).toBeHidden();
  await page.reload();
  await expect(page.getByRole("heading", { name: "Users and roles" })).toBeVisible();
  await expect(page.locator("html")).toHaveCSS("color-scheme", "dark");
});
