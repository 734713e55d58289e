// Client certificates for a browser.
import { execFileSync } from "node:child_process";
import { dirname, join } from "node:path";
import type { BrowserContextOptions } from "@playwright/test";
import { freePort, type Member } from "./member";

/** Restarts a member with a second client URL that asks for certificates. The options show one for `user`. */
export async function addTls(
  member: Member,
  user: string,
): Promise<{ origin: string; options: BrowserContextOptions }> {
  const file = (name: string) => join(dirname(member.dataDir), name);
  const issue = (name: string, commonName: string, ...more: string[]) => {
    const key = [
      "-newkey",
      "ec",
      "-pkeyopt",
      "ec_paramgen_curve:P-256",
      "-nodes",
      "-keyout",
      file(`${name}.key`),
    ];
    execFileSync(
      "openssl",
      ["req", "-x509", ...key, "-subj", `/CN=${commonName}`, "-out", file(`${name}.pem`), ...more],
      { stdio: "pipe" },
    );
  };
  const leaf = ["-CA", file("ca.pem"), "-CAkey", file("ca.key"), "-addext", "basicConstraints=CA:FALSE"];
  issue("ca", "test CA", "-addext", "keyUsage=keyCertSign");
  issue("member", "member", ...leaf, "-addext", "subjectAltName=IP:127.0.0.1");
  issue("user", user, ...leaf);

  const origin = `https://127.0.0.1:${await freePort()}`;
  await member.kill();
  member.flags.push(
    `--listen-client-urls=${member.url},${origin}`,
    `--cert-file=${file("member.pem")}`,
    `--key-file=${file("member.key")}`,
    `--trusted-ca-file=${file("ca.pem")}`,
    "--client-cert-auth",
  );
  await member.start();
  const clientCertificates = [{ origin, certPath: file("user.pem"), keyPath: file("user.key") }];
  return { origin, options: { clientCertificates, ignoreHTTPSErrors: true } };
}
