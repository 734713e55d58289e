// What is wrong with the cluster, its members, and their activity. It needs neither a quorum nor a sign-in.
import { useRef } from "preact/hooks";
import { useSession } from "../api/session";
import { escapeText } from "../lib/bytes";
import { formatCount, formatId, plural } from "../lib/format";
import { type Polled, usePoll } from "../lib/poll";
import { href } from "../lib/route";
import { Card, Loaded, Notice, Page, Table } from "../ui";
import { Activity } from "./Activity";
import { COLUMNS } from "./columns";
import { Maintenance } from "./Maintenance";
import { getOverview, type Overview, POLL_MILLIS, type Problem } from "./overview";
import { Quotas } from "./Quotas";
import { merge, type Samples, secondsMissing } from "./series";
import { Backup, Certificates, Checks } from "./Upkeep";
import "./cluster.css";

const TONES = { NOTICE: "info", WARNING: "warning", CRITICAL: "danger" } as const;

/** The page on which a problem of each kind is looked into, or solved. */
const PAGE_FOR: Record<string, "Members" | "Usage"> = {
  never_started: "Members",
  learner_ready: "Members",
  no_space: "Usage",
  near_quota: "Usage",
  near_prefix_quota: "Usage",
  slow_requests: "Usage",
};

/** Polls the overview. After the first time, it asks only for the samples that it lacks. */
function useOverview(): Polled<{ overview: Overview; samples: Samples }> {
  const kept = useRef<{ recent: Overview[]; samples: Samples; at: number }>({
    recent: [],
    samples: new Map(),
    at: 0,
  });
  const load = async (signal: AbortSignal) => {
    const [{ recent, samples, at }, now] = [kept.current, Date.now()];
    const overview = await getOverview(signal, secondsMissing(recent, Math.abs(now - at) / 1000));
    kept.current = { recent: [...recent.slice(-1), overview], samples: merge(samples, overview), at: now };
    return { overview, samples: kept.current.samples };
  };
  return usePoll(load, [], POLL_MILLIS);
}

/** Sets commands and flags as code. */
function Advice({ text }: { text: string }) {
  const code =
    /(--[a-z][a-z-]+(?: existing)?|kontiki ctl (?:top|quota \w+|alarm disarm|endpoint status -w json|compaction --physical \w+|member \w+ \w+))/;
  const parts = escapeText(text).split(code);
  return <>{parts.map((part, index) => (index % 2 ? <code key={index}>{part}</code> : part))}</>;
}

function ProblemNotice({ problem, linked }: { problem: Problem; linked: boolean }) {
  const page = linked && PAGE_FOR[problem.kind];
  return (
    <Notice tone={TONES[problem.severity ?? "NOTICE"]} title={escapeText(problem.summary)}>
      <Advice text={problem.advice} /> {page && <a href={href(page.toLowerCase())}>Open the {page} page.</a>}
    </Notice>
  );
}

function Problems({
  overview: { problems = [], restricted },
  stale,
}: {
  overview: Overview;
  stale: boolean;
}) {
  const { user } = useSession();
  return (
    <section class="problems" aria-label="Problems">
      {problems.map((problem, index) => (
        <ProblemNotice key={index} problem={problem} linked={!restricted} />
      ))}
      {problems.length === 0 && !stale && (
        <Notice tone="ok" title={restricted ? "This member sees no problems." : "The cluster is healthy."} />
      )}
      {restricted && (
        <p class="muted">
          This is only what the member's metrics show to anybody. Names, certificates and the other members'
          figures take the role root. {!user && <a href={href("sign-in")}>Sign in</a>}
        </p>
      )}
    </section>
  );
}

function summaryOf({ header, members = [], restricted }: Overview): string {
  const keys = members.find((member) => member.id === header?.member_id)?.report?.keys;
  const parts = [
    plural(members.length, "member"),
    plural(keys, "key"),
    `revision ${formatCount(header?.revision)}`,
  ];
  return [...parts, ...(restricted ? [] : [`id\u00a0${formatId(header?.cluster_id)}`])].join(" · ");
}

export function ClusterPage() {
  const polled = useOverview();
  const overview = polled.data?.overview;
  const { isRoot } = useSession();
  return (
    <Page
      title="Cluster"
      summary={overview && summaryOf(overview)}
      actions={overview && isRoot && <Maintenance overview={overview} onDone={polled.reload} />}
    >
      <Loaded from={polled} what="the cluster's state">
        {({ overview, samples }) => (
          <>
            <Problems overview={overview} stale={polled.error !== undefined} />
            <Card>
              <Table
                label="Members"
                columns={Object.values(COLUMNS)}
                rows={overview.members ?? []}
                rowKey={(member) => member.id}
              />
            </Card>
            <Quotas overview={overview} />
            <Activity overview={overview} samples={samples} />
            <div class="grid">
              <Backup overview={overview} />
              <Checks overview={overview} />
            </div>
            {!overview.restricted && <Certificates overview={overview} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}
