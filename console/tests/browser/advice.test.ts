// Causes problems, and follows their advice, with the commands as it spells them.
import { execFileSync } from "node:child_process";
import { randomBytes } from "node:crypto";
import { rename, rm, writeFile } from "node:fs/promises";
import { dirname, join } from "node:path";
import type { Overview } from "../../src/cluster/overview";
import { utf8 } from "../../src/lib/bytes";
import { b64, type Cluster, expect, type Member, test } from "../support";
import { freePort } from "../support/member";
import { addTls } from "../support/tls";

/** Waits for a problem whose advice matches, calls `steps` with the pattern's groups, and waits for the problem's end. */
async function follow(
  cluster: Cluster,
  kind: string,
  pattern: RegExp,
  steps: (...groups: string[]) => Promise<unknown>,
) {
  let advice = "";
  const read = async () => {
    const { problems } = await cluster.call<Overview>("kontiki/overview/get");
    return (advice = problems?.find((problem) => problem.kind === kind)?.advice ?? "");
  };
  await expect.poll(read).toMatch(pattern);
  await steps(...(pattern.exec(advice) ?? []).slice(1));
  await expect.poll(read).toBe("");
}

/** A change of members is refused for some seconds after the last one. */
const run = (cluster: Cluster, line: string) =>
  expect(() => cluster.ctl(...line.split(" "))).toPass({ timeout: 40_000 });

async function restart(member: Member, ...flags: string[]): Promise<void> {
  await member.kill("SIGTERM");
  member.flags.push(...flags);
  await member.start();
}

async function add(cluster: Cluster, name: string, others: Member[], flag = ""): Promise<Member> {
  const member = await cluster.prepare(name);
  await run(cluster, `member add ${name} --peer-urls=${member.peerUrl}${flag}`);
  const all = [...others, member].map(({ name, peerUrl }) => `${name}=${peerUrl}`);
  member.flags = [`--initial-cluster=${all.join()}`, "--initial-cluster-state=existing"];
  return member;
}

test("for the store's quota, and for a prefix's", async ({ start }) => {
  const cluster = await start({ members: 3, flags: ["--quota-backend-bytes=1000000"] });
  const put = () => cluster.put("/a/b", randomBytes(850_000));
  await put();
  await expect(put()).rejects.toThrow("space exceeded");
  await follow(cluster, "no_space", /one at a time with a higher (\S+)\./, async (flag) => {
    for (const member of cluster.members) await restart(member, `${flag}=9000000`);
    await run(cluster, "alarm disarm");
  });
  await run(cluster, "quota set /a/ --bytes=1000000");
  await follow(cluster, "near_prefix_quota", /ctl (quota set)/, (set) =>
    run(cluster, `${set} /a/ --bytes=5MiB`),
  );
  await put();
});

test("for members that are new, down, damaged or lost", async ({ start }) => {
  const cluster = await start();
  const first = cluster.member(0);
  await cluster.put("key", "value");
  await add(cluster, "mistake", [first], " --learner");
  await follow(cluster, "never_started", /ctl (member remove \w+)/, (line) => run(cluster, line));
  // Now there is no quorum for a removal.
  const second = await add(cluster, "second", [first]);
  await follow(cluster, "never_started", /existing\.$/, () => second.start());
  const third = await add(cluster, "third", [first, second], " --learner");
  await third.start();
  let id = "";
  await follow(
    cluster,
    "learner_ready",
    /ctl (member promote (\w+))/,
    (line, hex) => ((id = hex), run(cluster, line)),
  );
  await Promise.all([second.kill(), third.kill()]);
  await follow(cluster, "no_quorum", /^Start the members/, () => second.start());
  await follow(cluster, "unreachable", /^Start it/, () => third.start());

  await cluster.call("maintenance/alarm", {
    action: "ACTIVATE",
    alarm: "CORRUPT",
    memberID: `${BigInt(`0x${id}`)}`,
  });
  await follow(cluster, "corrupt", /replace each.*ctl (alarm disarm)/, async (disarm) => {
    await third.kill();
    await follow(cluster, "unreachable", /remove it and add a new member/, async () => {
      await run(cluster, `member remove ${id}`);
      await (await add(cluster, "fourth", [first, second])).start();
    });
    await run(cluster, disarm);
  });
  await Promise.all(cluster.members.slice(1).map((member) => member.kill()));
  await follow(cluster, "no_quorum", /the member for (\S+)\./, (flag) => restart(first, flag));
  await cluster.put("more", "value");
  expect(await cluster.get("key")).toEqual(utf8("value"));
});

test("for a failing backup", async ({ start }, info) => {
  const store = info.outputPath("store");
  const cluster = await start({ flags: [`--backup-url=file://${store}`, "--backup-max-lag=100ms"] });
  await expect
    .poll(async () => (await cluster.call<Overview>("kontiki/overview/get")).backup?.snapshot_at)
    .toBeDefined();
  await rename(store, `${store}.away`);
  await writeFile(store, "");
  await cluster.put("key", "value");
  await follow(cluster, "backup_failing", /--backup-url is reachable/, async () => {
    await rm(store);
    await rename(`${store}.away`, store);
  });
});

test("for an expired certificate, and the steps for a slow disk", async ({ start }) => {
  const cluster = await start();
  const member = cluster.member(0);
  const cwd = dirname(member.dataDir);
  const issue = (days: number) =>
    writeFile(
      join(cwd, "member.pem"),
      execFileSync("openssl", `x509 -in member.pem -key member.key -days ${days}`.split(" "), {
        cwd,
      }),
    );
  await addTls(member, "root");
  await issue(0);
  await follow(cluster, "certificate_expired", /same file.*without a restart/, () => issue(30));

  await cluster.put("key", "value");
  await member.kill("SIGTERM");
  await rename(join(member.dataDir, "member/wal"), join(cwd, "wal"));
  await restart(member, `--wal-dir=${join(cwd, "wal")}`);
  expect(await cluster.get("key")).toEqual(utf8("value"));
});

test("for a certificate that the member has made", async ({ start }) => {
  const cluster = await start();
  const member = cluster.member(0);
  await restart(
    member,
    "--auto-tls",
    `--listen-client-urls=${member.url},https://127.0.0.1:${await freePort()}`,
  );
  const cwd = join(member.dataDir, "fixtures/client");
  const expire = () =>
    writeFile(
      join(cwd, "cert.pem"),
      execFileSync("openssl", "x509 -in cert.pem -key key.pem -days 0".split(" "), { cwd }),
    );
  await expire();
  await follow(cluster, "certificate_expired", /move the directory (\w+)/, async (name) => {
    await rename(join(member.dataDir, name), `${member.dataDir}.${name}`);
    await restart(member);
  });
});

test("for a member that runs the previous release", async ({ start }) => {
  const before = process.env.KONTIKI_BIN_BEFORE;
  expect(before, "KONTIKI_BIN_BEFORE names the binary of tools/build-previous").toBeTruthy();
  const cluster = await start({ members: 3 });
  const member = cluster.member(2);
  await member.kill("SIGTERM");
  member.release = before;
  await member.start();
  await expect(() => member.call("kv/range", { key: b64("x") })).toPass();
  member.release = undefined;
  await follow(cluster, "mixed_versions", /Finish it/, () => restart(member));
});

test("the steps for frequent elections, and for an overdue check", async ({ start }) => {
  const cluster = await start({ members: 3 });
  for (const member of cluster.members)
    await restart(member, "--election-timeout=3000", "--scrub-bytes-per-second=99000000");
  await cluster.put("key", "value");
  const read = async () =>
    (await cluster.call<Overview>("kontiki/overview/get")).members?.[0]?.report?.scrub?.read_at;
  await expect.poll(read).toBeDefined();
});
