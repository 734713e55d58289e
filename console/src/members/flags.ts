// The flags with which a member that was added joins the cluster.
import type { MemberState } from "../cluster/overview";
import { formatId } from "../lib/format";

type Listed = Pick<MemberState, "id" | "name" | "peer_urls">;

const PLAIN_NAME = /^[\w.-]+$/;

/** The URLs in a field, which commas or spaces separate. */
export function splitUrls(text: string): string[] {
  return text.split(/[\s,]+/).filter(Boolean);
}

/** Why these can't be a member's peer URLs, if so. The member checks them again. */
export function urlsError(urls: readonly string[], members: readonly Listed[]): string | undefined {
  const malformed = urls.find((url) => !/^(https?:\/\/[^/?#@]+:\d+|unixs?:.+)$/.test(url));
  if (malformed !== undefined)
    return "Each URL needs a scheme, a host and a port, as in https://10.0.0.4:2380.";
  const taken = members.some((member) => member.peer_urls?.some((url) => urls.includes(url)));
  return taken ? "A member has this peer URL already." : undefined;
}

export function nameError(name: string, member: Listed, members: readonly Listed[]): string | undefined {
  if (!PLAIN_NAME.test(name)) return "Use letters, digits, dots, dashes and underscores.";
  const taken = members.some((other) => other.id !== member.id && other.name === name);
  return taken ? "A member has this name already." : undefined;
}

/** Without backslashes, which are doubled when the text is shown. */
function shellWord(word: string): string {
  return /^[\w.,:/=@%+-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`;
}

/** A member listens at an address, and not at a host name. */
function listenUrl(url: string): string {
  return url.replace(/^(https?:\/\/)(?!(?:[\d.]+|localhost|\[.*\]):\d+$).*(:\d+)$/, "$10.0.0.0$2");
}

/**
 * Each is one word for a shell. The other members are found by their URLs, so an id stands in for a name that is
 * missing, or that `--initial-cluster` might misread.
 */
export function startFlags(name: string, member: Listed, members: readonly Listed[]): string[] {
  const nameOf = (other: Listed) => {
    if (other.id === member.id) return name;
    return other.name && PLAIN_NAME.test(other.name) ? other.name : formatId(other.id);
  };
  const all = members.flatMap((other) => (other.peer_urls ?? []).map((url) => `${nameOf(other)}=${url}`));
  const urls = member.peer_urls ?? [];
  const flags = [
    `--name=${name}`,
    `--listen-peer-urls=${[...new Set(urls.map(listenUrl))].join()}`,
    `--initial-advertise-peer-urls=${urls.join()}`,
    `--initial-cluster=${all.join()}`,
    "--initial-cluster-state=existing",
  ];
  return flags.map(shellWord);
}
