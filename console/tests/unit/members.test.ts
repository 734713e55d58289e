import { expect, test } from "@playwright/test";
import { nameError, splitUrls, startFlags, urlsError } from "../../src/members/flags";
import { effectOf } from "../../src/members/quorum";

/** A capital is reachable: "Vvl" has a voter, a voter that is down, and a learner that is down. */
function effect(seats: string, change: string) {
  const members = [...seats].map((seat) => ({ is_learner: /l/i.test(seat), reachable: /[VL]/.test(seat) }));
  const [kind = "", what = ""] = change.split(" ");
  const { tone, title, detail, impossible } = effectOf(
    members,
    kind === "add"
      ? { kind, learner: what === "learner" }
      : { kind: kind as "remove" | "promote" | "lead", member: members[Number(what)] ?? {} },
  );
  return `${impossible ? "impossible" : tone}: ${title} ${detail}`;
}

test("the effect of a change on the quorum", () => {
  const cases: [string, string, RegExp][] = [
    ["V", "add learner", /^info: The quorum stays 1 of 1 voter\./],
    ["V", "add voter", /^danger: .* 2 of 2 voters, and 1 is reachable\. The cluster stops until/],
    ["VVV", "add voter", /^warning: .* 3 of 4 voters, and 3 are reachable\. Until .* one failure stops/],
    ["VVv", "add voter", /^danger: .* 3 of 4 voters, and 2 are reachable/],
    ["VVVV", "add voter", /^ok: .* 3 of 5 voters.* can lose 1 voter\./],
    ["VVL", "promote 2", /^ok: .* 2 of 3 voters, and 3 are reachable\. Then the cluster can lose 1 voter\./],
    ["Vl", "promote 1", /^danger: .* The cluster would stop/],
    ["VVV", "remove 0", /^warning: .* 2 of 2 voters.* Then one failure stops the cluster\./],
    ["VVVVV", "remove 0", /^warning: .* 3 of 4 voters.* can lose 1 voter\./],
    ["VVv", "remove 0", /^danger: .* 2 of 2 voters, and 1 is reachable/],
    ["VVVv", "remove 3", /^ok: .* 2 of 3 voters, and 3 are reachable/],
    ["VVVl", "remove 3", /^info: The quorum stays 2 of 3 voters\. A learner does not vote/],
    ["VL", "remove 0", /^impossible: This is the last voter/],
    ["VVV", "lead 1", /^info: The quorum stays 2 of 3 voters/],
    ["VVv", "lead 2", /^impossible: This member cannot be reached/],
    ["VvvL", "remove 1", /^impossible: Without a quorum.* 2 of 3 voters, and 1 is reachable/],
  ];
  for (const [seats, change, expected] of cases)
    expect(effect(seats, change), `${seats} ${change}`).toMatch(expected);
});

const ADDED = { id: "255", peer_urls: ["https://new.example:2380", "https://[::1]:2380"] };
const MEMBERS = [
  { id: "1", name: "m1", peer_urls: ["http://10.0.0.1:2380"] },
  { id: "10", name: "a,b=$(c)", peer_urls: ["http://it's:2380"] },
  ADDED,
];

test("the flags of a new member are safe for a shell", () => {
  expect(startFlags("m3", ADDED, MEMBERS)).toEqual([
    "--name=m3",
    "'--listen-peer-urls=https://0.0.0.0:2380,https://[::1]:2380'",
    "'--initial-advertise-peer-urls=https://new.example:2380,https://[::1]:2380'",
    `'--initial-cluster=m1=http://10.0.0.1:2380,a=http://it'"'"'s:2380,m3=https://new.example:2380,m3=https://[::1]:2380'`,
    "--initial-cluster-state=existing",
  ]);
});

test("URLs and names are checked", () => {
  const error = (text: string) => urlsError(splitUrls(text), MEMBERS);
  expect(error(" http://a:1, https://[::2]:2380 ")).toBeUndefined();
  for (const text of ["a:2380", "http://a", "http://a:1/path"]) expect(error(text)).toMatch(/needs a scheme/);
  expect(error("http://10.0.0.1:2380")).toMatch(/already/);
  expect(["m3", "m1", "a b", ""].map((name) => nameError(name, ADDED, MEMBERS)?.slice(0, 8))).toEqual([
    undefined,
    "A member",
    "Use lett",
    "Use lett",
  ]);
});
