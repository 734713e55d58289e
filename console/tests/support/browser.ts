// What all browser tests do with a page.
import { join } from "node:path";
import { type BrowserContext, expect, type Page } from "@playwright/test";
import { bundle } from "../../tools/bundle.js";

let built: Promise<Map<string, string>> | undefined;

/** Serves the script and the styles from the source, so that a change to them needs no new binary. */
export async function serveFreshAssets(context: BrowserContext): Promise<void> {
  const files = await (built ??= bundle());
  for (const [name, type] of Object.entries({ "console.js": "text/javascript", "console.css": "text/css" })) {
    const response = { body: files.get(name), contentType: `${type}; charset=utf-8` };
    await context.route(`**/console/${name}`, (route) => route.fulfill(response));
  }
}

/** Collects uncaught errors, violations of the content security policy, and requests to other origins. */
export async function collectProblems(context: BrowserContext): Promise<string[]> {
  const problems: string[] = [];
  context.on("weberror", (error) => problems.push(`uncaught: ${error.error().stack}`));
  context.on("request", (request) => {
    if (request.isNavigationRequest() || request.url().startsWith("blob:")) return;
    const [page, target] = [new URL(request.frame().url()), new URL(request.url())];
    if (page.pathname.startsWith("/console") && page.origin !== target.origin)
      problems.push(`request to ${target.href}`);
  });
  await context.exposeFunction("reportViolation", (text: string) => problems.push(`CSP: ${text}`));
  await context.addInitScript(() => {
    const { reportViolation } = window as unknown as { reportViolation: (text: string) => void };
    addEventListener("securitypolicyviolation", (event) => {
      reportViolation(`${event.violatedDirective} ${event.blockedURI} ${event.sample}`);
    });
  });
  return problems;
}

/** Fills in the sign-in form that the page shows. */
export async function signIn(page: Page, user: string, password: string): Promise<void> {
  const form = page.locator("form", { has: page.getByRole("button", { name: "Sign in" }) });
  await form.getByLabel("User").fill(user);
  await form.getByLabel("Password").fill(password);
  await form.getByLabel("Password").press("Enter");
  await expect(form).toBeHidden();
}

/**
 * Checks that the page fits a phone. If SCREENSHOTS names a folder, also saves `<name>-<width>-<theme>.png` there, at
 * two widths and in both themes.
 */
export async function screenshots(page: Page, name: string): Promise<void> {
  const folder = process.env.SCREENSHOTS;
  for (const width of [390, 1280]) {
    await page.setViewportSize({ width, height: 800 });
    for (const colorScheme of folder ? (["dark", "light"] as const) : []) {
      await page.emulateMedia({ colorScheme });
      await expect(page.locator("html")).toHaveAttribute("data-theme", colorScheme);
      const fullPage = (await page.locator("dialog[open]").count()) === 0;
      await page.screenshot({
        path: join(folder ?? "", `${name}-${width}-${colorScheme}.png`),
        fullPage,
        animations: "disabled",
      });
    }
    const pageWidth = () => page.evaluate(() => document.documentElement.scrollWidth);
    await expect.poll(pageWidth, { message: `${name} is wider than the screen` }).toBeLessThanOrEqual(width);
  }
}
