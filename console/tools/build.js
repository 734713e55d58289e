// Writes the bundle that is compiled into the binary. With --check, only compares it.
import { existsSync, mkdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import process from "node:process";
import { bundle, ROOT } from "./bundle.js";

const assets = join(ROOT, "../src/server/console/assets");

for (const [name, text] of await bundle()) {
  const path = join(assets, name);
  if (existsSync(path) && readFileSync(path, "utf8") === text) continue;
  if (process.argv.includes("--check")) {
    process.stderr.write(`src/server/console/assets/${name} is out of date: run \`make console\`\n`);
    process.exitCode = 1;
  } else {
    mkdirSync(assets, { recursive: true });
    writeFileSync(path, text);
  }
}
