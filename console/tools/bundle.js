// Builds the files that a member serves under /console/.
import { readdirSync, readFileSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { build } from "esbuild";

export const ROOT = dirname(dirname(fileURLToPath(import.meta.url)));

/** Returns the contents by file name. */
export async function bundle() {
  const { outputFiles, metafile } = await build({
    absWorkingDir: ROOT,
    entryPoints: { console: "src/main.tsx" },
    outdir: "assets",
    bundle: true,
    minify: true,
    target: "es2023",
    lineLimit: 200,
    legalComments: "none",
    banner: {
      js: "/* Built from console/ by `npm run build`. The libraries' licences are in licenses.txt. */",
    },
    metafile: true,
    write: false,
  });
  const files = new Map(outputFiles.map((file) => [basename(file.path), file.text]));
  for (const name of readdirSync(join(ROOT, "static"))) {
    files.set(name, readFileSync(join(ROOT, "static", name), "utf8"));
  }
  return files.set("licenses.txt", licences(Object.keys(metafile.inputs)));
}

function licences(inputs) {
  const folders = new Set(
    inputs.flatMap((path) => /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(path)?.[0] ?? []),
  );
  const texts = [...folders].sort().map((folder) => {
    const read = (name) => readFileSync(join(ROOT, folder, name), "utf8");
    const { name, version } = JSON.parse(read("package.json"));
    const file = readdirSync(join(ROOT, folder)).find((name) => /^licen[cs]e/i.test(name));
    if (!file) throw new Error(`${name} has no licence file, so it can't be bundled`);
    return `== ${name} ${version} ==\n\n${read(file).replaceAll("\r", "").trim()}\n`;
  });
  return ["Kontiki's console contains these libraries.\n", ...texts].join("\n");
}
