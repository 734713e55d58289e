import { getOverview } from "../cluster/overview";
import { escapeText } from "../lib/bytes";
import { usePoll } from "../lib/poll";
import { href } from "../lib/route";
import { Notice } from "../ui";

const POLL_MILLIS = 5000;
const KINDS = ["no_space", "corrupt", "no_quorum"];

/** What stops the cluster's writes, above each page but the Cluster page, which has all problems. */
export function Alarms() {
  const problems = usePoll(getOverview, [], POLL_MILLIS).data?.problems ?? [];
  return (
    <>
      {problems
        .filter(({ kind }) => KINDS.includes(kind))
        .map(({ kind, summary }) => (
          <Notice key={kind} tone="danger" title={escapeText(summary)}>
            <a href={href("cluster")}>See what to do.</a>
          </Notice>
        ))}
    </>
  );
}
