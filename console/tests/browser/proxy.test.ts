import { spawn } from "node:child_process";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { b64, expect, freePort, ROOT_PASSWORD, signIn, test } from "../support";

test("it works behind nginx with auth_basic, Host $host and its other defaults", async ({
  newContext,
  start,
}, info) => {
  const cluster = await start({ flags: ["--host-whitelist=*,proxy.test"] });
  await cluster.enableAuth();
  const port = await freePort();
  const temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(
    (name) => `${name}_temp_path tmp;`,
  );
  await writeFile(info.outputPath("users"), "ann:{PLAIN}secret\n");
  await writeFile(
    info.outputPath("nginx.conf"),
    `daemon off; master_process off; pid pid; events {}
    http { access_log off; ${temporary.join(" ")} server {
      listen 127.0.0.1:${port}; auth_basic etcd; auth_basic_user_file users; client_max_body_size 100k;
      location /etcd/ { proxy_pass ${cluster.member(0).url}/; proxy_set_header Host $host; }
    } }`,
  );
  const nginx = spawn("nginx", ["-p", info.outputDir, "-c", "nginx.conf", "-e", "nginx.log"]);
  await once(nginx, "spawn");
  try {
    const context = await newContext({ httpCredentials: { username: "ann", password: "secret" } });
    const page = await context.newPage();
    // Under a name, a browser sends no Sec-Fetch-Site without TLS.
    await expect(() => page.goto(`http://proxy.test:${port}/etcd/console#/keys`)).toPass();
    await signIn(page, "root", ROOT_PASSWORD);
    const changes = page.getByRole("region", { name: "Changes" });
    await expect(changes).toContainText("Live");
    await page.getByRole("button", { name: "Import" }).click();
    const kvs = ["a", "b"].map((key) => ({ key: b64(key), value: b64("x".repeat(50_000)) }));
    await page.locator("input[type=file]").setInputFiles({
      name: "keys.json",
      mimeType: "application/json",
      buffer: Buffer.from(JSON.stringify({ kvs })),
    });
    await page.getByRole("button", { name: "Write 2 keys" }).click();
    await page.getByRole("button", { name: "Close", exact: true }).click();
    await expect(changes.getByRole("link")).toHaveText(["b", "a"]);
  } finally {
    nginx.kill();
  }
});
