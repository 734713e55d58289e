// A browser shows its client certificate for any site. So these tests have one, and a second site of their own.
import { once } from "node:events";
import { createServer } from "node:http";
import { b64, expect, freePort, test } from "../support";
import { addTls } from "../support/tls";

test("a certificate signs its user in, with that user's rights", async ({ newContext, start }) => {
  const cluster = await start();
  await cluster.addUser("ann", "unused", { "/app/": "READ" });
  await cluster.enableAuth();
  const { origin, options } = await addTls(cluster.member(0), "ann");
  const page = await (await newContext(options)).newPage();
  await page.goto(`${origin}/console#/users`);
  await expect(page.getByRole("banner")).toContainText("annby certificate");
  await expect(page.getByRole("region", { name: "Your permissions" })).toContainText("read prefix /app/");
  await expect(page.getByText("You may not see other users and roles")).toBeVisible();

  const range = (key: string) =>
    page.evaluate(
      async (body) => {
        return (await fetch("api/kv/range", { method: "POST", headers: { "Kontiki-Console": "1" }, body }))
          .status;
      },
      JSON.stringify({ key: b64(key) }),
    );
  expect([await range("/app/a"), await range("/other")]).toEqual([200, 403]);
});

test("another site can neither act through the console nor frame it", async ({ browser, start }) => {
  const cluster = await start({ flags: ["--cors=*"] });
  await cluster.enableAuth();
  const { origin, options } = await addTls(cluster.member(0), "root");
  const port = await freePort();
  const site = createServer((_, response) =>
    response.setHeader("Content-Type", "text/html").end("<p>another site"),
  );
  await once(site.listen(port, "127.0.0.1"), "listening");
  // Not `newContext`: where requests are intercepted, Playwright answers preflight requests itself.
  const context = await browser.newContext(options);
  try {
    const page = await context.newPage();
    const put = (path: string, init: RequestInit) =>
      page.evaluate(
        ([url, init]) =>
          fetch(url, init).then(
            ({ type }) => type,
            () => "blocked",
          ),
        [
          origin + path,
          { method: "POST", credentials: "include", body: JSON.stringify({ key: b64("a") }), ...init },
        ] as const,
      );
    const marked = { headers: { "Kontiki-Console": "1" } };

    await page.goto(`http://127.0.0.1:${port}/`);
    expect(await put("/console/api/kv/put", marked)).toBe("blocked");
    // These two reach the member, with the certificate.
    expect(await put("/console/api/kv/put", { ...marked, mode: "no-cors" })).toBe("blocked");
    expect(await put("/v3/kv/put", { mode: "no-cors" })).toBe("opaque");
    expect(await cluster.get("a")).toBeUndefined();

    const refusal = page.waitForEvent("console", (message) => message.text().includes("frame-ancestors"));
    await page.evaluate(
      (src) => void document.body.append(Object.assign(document.createElement("iframe"), { src })),
      `${origin}/console/`,
    );
    await refusal;
    await expect(page.frameLocator("iframe").locator("#app")).toHaveCount(0);

    await page.goto(`${origin}/console/`);
    expect(await put("/console/api/kv/put", marked)).toBe("basic");
    expect(await cluster.get("a")).toBeDefined();
  } finally {
    await context.close();
    site.close();
  }
});
