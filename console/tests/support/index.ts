// The browser tests' `test`. It starts clusters, and fails on anything that `collectProblems` finds.
import { writeFile } from "node:fs/promises";
import { type BrowserContext, type BrowserContextOptions, test as base, expect } from "@playwright/test";
import { collectProblems, serveFreshAssets } from "./browser";
import { Cluster, type ClusterOptions } from "./cluster";

export { expect };
export { screenshots, signIn } from "./browser";
export { b64, type Cluster, ROOT_PASSWORD } from "./cluster";
export { freePort, type Member } from "./member";

interface Fixtures {
  start: (options?: ClusterOptions) => Promise<Cluster>;
  /** Another browser, as with a client certificate. */
  newContext: (options: BrowserContextOptions) => Promise<BrowserContext>;
}

async function prepare(context: BrowserContext): Promise<string[]> {
  if (process.env.ASSETS !== "binary") await serveFreshAssets(context);
  return collectProblems(context);
}

export const test = base.extend<Fixtures>({
  context: async ({ context }, use) => {
    const problems = await prepare(context);
    await use(context);
    expect(problems).toEqual([]);
  },

  newContext: async ({ browser }, use) => {
    const opened: [BrowserContext, string[]][] = [];
    await use(async (options) => {
      const context = await browser.newContext(options);
      opened.push([context, await prepare(context)]);
      return context;
    });
    for (const [context] of opened) await context.close();
    expect(opened.flatMap(([, problems]) => problems)).toEqual([]);
  },

  start: async ({}, use, info) => {
    const clusters: Cluster[] = [];
    await use(async (options = {}) => {
      const cluster = new Cluster();
      clusters.push(cluster);
      await cluster.start(options);
      return cluster;
    });
    for (const cluster of clusters) {
      await cluster.stop();
      if (info.status === info.expectedStatus) continue;
      for (const { name, log } of cluster.members) await writeFile(info.outputPath(`${name}.log`), log);
    }
  },
});
