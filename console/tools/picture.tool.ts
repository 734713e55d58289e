// Takes docs/console.png: three real members after five minutes of load. It needs pngquant, and the font Inter.
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { join } from "node:path";
import { expect, test } from "../tests/support";
import { launch } from "../tests/support/member";
import { ROOT } from "./bundle.js";

/** Requests per second, for 20 seconds each: a little more than the charts' window. */
const RATES = [120, 130, 150, 190, 170, 160, 180, 320, 380, 260, 190, 170, 200, 230, 210, 220];

test.use({ viewport: { width: 1280, height: 760 }, deviceScaleFactor: 1.5, colorScheme: "light" });

test("picture", async ({ page, start }) => {
  test.setTimeout(900_000);
  const cluster = await start({ members: 3, flags: ["--quota-backend-bytes=536870912"] });
  const endpoints = `--endpoints=${cluster.members.map((member) => member.url).join(",")}`;
  const bench = async (line: string) => {
    let output = "";
    const shared = [endpoints, "--conns=3", "--clients=12", "--key-space-size=20000", "--val-size=3000"];
    const child = launch(["bench", ...line.split(" "), ...shared], (text) => (output += text));
    await once(child, "close");
    expect(child.exitCode, output).toBe(0);
  };
  await bench("put --sequential-keys --total=20000");
  for (const rate of RATES) await bench(`mixed --read-percent=70 --duration=20s --rate=${rate}`);

  const last = bench(`mixed --read-percent=70 --duration=20s --rate=${RATES.at(-1)}`);
  // The charts take the font that there is when they are made.
  await page.goto(cluster.console("#/users"));
  await page.evaluate(() => document.documentElement.style.setProperty("--font", "Inter, sans-serif"));
  await page.goto(cluster.console("#/cluster?minutes=5"));
  await expect(page.getByText("The cluster is healthy.")).toBeVisible();
  await expect(page.locator("canvas")).toHaveCount(3);
  const input = await page.screenshot();
  await last;
  execFileSync(
    "pngquant",
    ["--force", "--strip", "--nofs", "--output", join(ROOT, "../docs/console.png"), "-"],
    { input },
  );
});
