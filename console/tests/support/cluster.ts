// A cluster of real members, and what tests do to it behind the console's back.
import type { ChildProcess } from "node:child_process";
import { once } from "node:events";
import { cp, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { expect } from "@playwright/test";
import type { Header, KeyValue, Permission } from "../../src/api/types";
import { fromBase64, prefixRange, toBase64, utf8 } from "../../src/lib/bytes";
import { end, freePort, launch, Member } from "./member";

export interface ClusterOptions {
  /** One by default. They are named m1, m2, … */
  members?: number;
  /** More flags for each member. */
  flags?: string[];
  /** A data directory of one member, which starts on a copy. */
  dataDir?: string;
}

type Data = string | Uint8Array;

/** The base64 of a key or value. */
export const b64 = (data: Data) => toBase64(typeof data === "string" ? utf8(data) : data);

export const ROOT_PASSWORD = "root's password";

export class Cluster {
  readonly members: Member[] = [];
  private readonly commands: ChildProcess[] = [];
  private folder = "";
  private auth = false;

  async start({ members = 1, flags = [], dataDir }: ClusterOptions): Promise<void> {
    this.folder = await mkdtemp(join(tmpdir(), "kontiki-console-"));
    for (let n = 1; n <= members; n++) await this.prepare(`m${n}`);
    if (dataDir) await cp(dataDir, this.member(0).dataDir, { recursive: true });
    const initial = this.members.map((member) => `${member.name}=${member.peerUrl}`).join(",");
    for (const member of this.members) member.flags = [`--initial-cluster=${initial}`, ...flags];
    await Promise.all(this.members.map((member) => member.start()));
    for (const member of this.members) {
      await expect(async () => {
        member.id =
          (await member.call<{ header: Header }>("kv/range", { key: b64("x") })).header.member_id ?? "";
      }).toPass({ intervals: [100] });
    }
  }

  /** Adds a member with ports and a directory to the list. The caller sets its flags and starts it. */
  async prepare(name: string): Promise<Member> {
    const url = async () => `http://127.0.0.1:${await freePort()}`;
    const member = new Member(name, await url(), await url(), join(this.folder, name));
    this.members.push(member);
    return member;
  }

  async stop(): Promise<void> {
    await Promise.all([
      ...this.commands.map((command) => end(command)),
      ...this.members.map((member) => member.kill()),
    ]);
    if (this.folder) await rm(this.folder, { recursive: true, force: true });
  }

  member(index: number): Member {
    const member = this.members[index];
    if (!member) throw new Error(`there is no member ${index}`);
    return member;
  }

  /** The address of a page on the first member. */
  console(hash = ""): string {
    return this.member(0).console(hash);
  }

  private get running(): Member {
    return this.member(this.members.findIndex((member) => member.running));
  }

  /** Calls the JSON gateway of a running member; as root after `enableAuth`. */
  async call<T>(path: string, request: object = {}): Promise<T> {
    const root = { name: "root", password: ROOT_PASSWORD };
    const session = this.auth
      ? await this.running.call<{ token: string }>("auth/authenticate", root)
      : undefined;
    return this.running.call<T>(path, request, session?.token);
  }

  /** Waits until a running member leads. */
  async leader(): Promise<Member> {
    let index = -1;
    await expect(async () => {
      const { leader } = await this.call<{ leader?: string }>("maintenance/status");
      index = this.members.findIndex((member) => member.running && member.id === leader);
      expect(index).not.toBe(-1);
    }).toPass({ intervals: [100] });
    return this.member(index);
  }

  async put(key: Data, value: Data, lease?: string): Promise<void> {
    await this.call("kv/put", { key: b64(key), value: b64(value), lease });
  }

  async get(key: Data): Promise<Uint8Array | undefined> {
    const { kvs } = await this.call<{ kvs?: KeyValue[] }>("kv/range", { key: b64(key) });
    return kvs?.[0] && fromBase64(kvs[0].value);
  }

  /** Adds the user root with `ROOT_PASSWORD`, and turns auth on. */
  async enableAuth(): Promise<void> {
    await this.call("auth/user/add", { name: "root", password: ROOT_PASSWORD });
    await this.call("auth/role/add", { name: "root" });
    await this.call("auth/user/grant", { user: "root", role: "root" });
    await this.call("auth/enable");
    this.auth = true;
  }

  /** Adds a user with a role of the same name, as `addUser("ann", "secret", { "/app/": "READ" })`. */
  async addUser(
    name: string,
    password: string,
    prefixes: Record<string, Permission["permType"]> = {},
  ): Promise<void> {
    await this.call("auth/user/add", { name, password });
    await this.call("auth/role/add", { name });
    for (const [prefix, permType] of Object.entries(prefixes)) {
      await this.call("auth/role/grant", { name, perm: { permType, ...prefixRange(utf8(prefix)) } });
    }
    await this.call("auth/user/grant", { user: name, role: name });
  }

  /** Starts `kontiki ctl`, as for a lock or a watch. It ends with the cluster at the latest. */
  spawnCtl(args: string[], output: (text: string) => void = () => undefined): ChildProcess {
    const user =
      this.auth && !args.some((arg) => arg.startsWith("--user")) ? [`--user=root:${ROOT_PASSWORD}`] : [];
    const command = launch(["ctl", `--endpoints=${this.running.url}`, ...user, ...args], output);
    this.commands.push(command);
    return command;
  }

  /** Runs `kontiki ctl`, and returns its output. */
  async ctl(...args: string[]): Promise<string> {
    let output = "";
    const command = this.spawnCtl(["--command-timeout=30s", ...args], (text) => (output += text));
    await once(command, "close");
    if (command.exitCode !== 0) throw new Error(`ctl ${args.join(" ")}: ${output}`);
    return output;
  }
}
