// What all browser tests do with a page.
import { execFileSync } from "node:child_process";
import { join } from "node:path";
import { type BrowserContext, expect, type Page } from "@playwright/test";
import { bundle } from "../../tools/bundle.js";
import { binary } from "./member";

let built: Promise<Map<string, string>> | undefined;

const TYPES: Record<string, string> = {
  js: "text/javascript",
  css: "text/css",
  svg: "image/svg+xml",
  html: "text/html",
};
const POLICY =
  "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'";

/** Serves the script and the styles from the source, so that a change to them needs no new binary. */
export async function serveFreshAssets(context: BrowserContext): Promise<void> {
  const files = await (built ??= bundle());
  if (execFileSync(binary(), ["--help"], { encoding: "utf8" }).includes("--enable-console")) {
    for (const name of ["console.js", "console.css"]) {
      const contentType = `${name.endsWith(".js") ? "text/javascript" : "text/css"}; charset=utf-8`;
      await context.route(`**/console/${name}`, (route) =>
        route.fulfill({ body: files.get(name), contentType }),
      );
    }
    return;
  }
  await context.route("**/console/**", (route) => {
    const url = new URL(route.request().url());
    const name = url.pathname.replace("/console/", "") || "index.html";
    if (name.startsWith("api/")) return route.continue({ url: url.href.replace("/console/api/", "/v3/") });
    const headers = {
      "Content-Type": `${TYPES[name.split(".")[1] ?? ""]}; charset=utf-8`,
      "Content-Security-Policy": POLICY,
    };
    return route.fulfill({ body: files.get(name), headers });
  });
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
