// Takes screenshots of a running member's console; see README.md.
import { expect, screenshots, signIn, test } from "../tests/support";

test("screenshots", async ({ page }) => {
  const {
    MEMBER,
    PAGES = "cluster keys usage leases watches locks members users",
    SIGN_IN,
    SCREENSHOTS,
  } = process.env;
  if (!MEMBER || !SCREENSHOTS) throw new Error("set MEMBER to a client URL, and SCREENSHOTS to a folder");
  test.setTimeout(0);
  if (SIGN_IN) {
    await page.goto(`${MEMBER}/console/#/sign-in`);
    const [user = "", ...password] = SIGN_IN.split(":");
    await signIn(page, user, password.join(":"));
  }
  for (const address of PAGES.split(" ")) {
    await page.goto(`${MEMBER}/console/#/${address}`);
    await expect(page.getByRole("heading", { level: 1 })).toBeVisible();
    await expect(page.locator(".state.loading")).toHaveCount(0);
    await screenshots(page, address.replace(/\W+/g, "-"));
  }
});
