import { existsSync } from "node:fs";
import { delimiter, join } from "node:path";
import { defineConfig } from "@playwright/test";

function chromium(): string {
  const folders = (process.env.PATH ?? "").split(delimiter);
  const names = ["chromium", "chromium-browser", "google-chrome"];
  const found =
    process.env.CHROMIUM ??
    names.flatMap((name) => folders.map((folder) => join(folder, name))).find(existsSync);
  if (!found) throw new Error("the tests need Chromium: put it on the PATH, or name it in CHROMIUM");
  return found;
}

export default defineConfig({
  // The limits are generous, for a loaded machine.
  timeout: 180_000,
  expect: { timeout: 40_000 },
  workers: 2,
  forbidOnly: true,
  reporter: "list",
  use: {
    actionTimeout: 40_000,
    viewport: { width: 1280, height: 800 },
    screenshot: "only-on-failure",
    launchOptions: {
      executablePath: chromium(),
      // The browser itself reaches nothing but loopback.
      args: [
        "--disable-gpu",
        "--disable-quic",
        "--host-resolver-rules=MAP proxy.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
      ],
    },
  },
  projects: [
    { name: "unit", testDir: "tests/unit" },
    { name: "browser", testDir: "tests/browser" },
    { name: "tools", testDir: "tools", testMatch: "*.tool.ts" },
  ],
});
