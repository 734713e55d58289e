// The cards of the backup, the checks of the stored data, and the certificates.
import type { Int64 } from "../api/types";
import { formatCount, formatDuration, formatTime, plural } from "../lib/format";
import { Badge, Card, type Column, Facts, Name, Table } from "../ui";
import { type CertificateState, labelOf, type MemberState, type Overview } from "./overview";

const DAY = 86_400;

/** By the clock of the member, which has set the time. */
function Ago({ time, now, never }: { time: Int64 | undefined; now: Int64; never: string }) {
  if (!time) return <span class="muted">{never}</span>;
  return (
    <span class="nowrap" title={formatTime(Number(time) * 1000)}>
      {formatDuration(Number(now) - Number(time))} ago
    </span>
  );
}

export function Backup({ overview: { backup, unix_seconds: now } }: { overview: Overview }) {
  if (!backup) {
    return (
      <Card title="Continuous backup" actions={<Badge>Off</Badge>}>
        <p class="muted">
          Start the members with <code>--backup-url</code> to keep a backup that lacks only the last seconds.
          Snapshots that you save yourself are not shown here.
        </p>
      </Card>
    );
  }
  const late = Number(backup.age_seconds ?? 0) > Number(backup.due_seconds);
  const [tone, state] = late ? (["warning", "Behind"] as const) : (["ok", "On time"] as const);
  const lacks = backup.age_seconds ? `the last ${formatDuration(backup.age_seconds)}` : "nothing";
  const items = [
    { label: "Lacks", value: lacks },
    { label: "Restores revision", value: backup.revision ? formatCount(backup.revision) : "none yet" },
    { label: "Last full snapshot", value: <Ago time={backup.snapshot_at} now={now} never="none yet" /> },
    { label: "Recent failures", value: formatCount(backup.failures), note: "in five minutes" },
  ];
  return (
    <Card title="Continuous backup" actions={<Badge tone={tone}>{state}</Badge>}>
      <div class="two-columns">
        <Facts items={items} />
      </div>
    </Card>
  );
}

export function Checks({ overview: { members = [], unix_seconds: now } }: { overview: Overview }) {
  const repairs = ({ report }: MemberState) => {
    if (!report?.scrub?.repairs) return <span class="muted">none</span>;
    return (
      <>
        {formatCount(report.scrub.repairs)}, last <Ago time={report.scrub.repaired_at} now={now} never="" />
      </>
    );
  };
  const compared: Column<MemberState> = {
    title: "Matched a majority",
    cell: ({ report }) => <Ago time={report?.scrub?.compared_at} now={now} never="not yet" />,
  };
  const columns: Column<MemberState>[] = [
    { title: "Member", cell: (member) => <Name value={labelOf(member)} /> },
    {
      title: "Files read",
      cell: ({ report }) => <Ago time={report?.scrub?.read_at} now={now} never="not yet" />,
    },
    ...(members.length > 1 ? [compared] : []),
    { title: "Repairs", cell: repairs },
  ];
  const rows = members.filter((member) => member.report);
  return (
    <Card title="Scrub" summary="Each member rereads its data, and compares it with the others'.">
      <Table label="Scrub" columns={columns} rows={rows} rowKey={(member) => member.id} />
    </Card>
  );
}

interface Used extends CertificateState {
  key: string;
  flags: Set<string>;
  members: Set<string>;
}

/** Each certificate once, the first to expire first. */
function certificatesOf(members: MemberState[]): Used[] {
  const all = new Map<string, Used>();
  for (const member of members) {
    for (const one of member.report?.certificates ?? []) {
      const key = [one.not_after, one.not_before, one.subject].join();
      const used = all.get(key) ?? { ...one, key, flags: new Set<string>(), members: new Set<string>() };
      used.flags.add(one.flag);
      used.members.add(labelOf(member));
      all.set(key, used);
    }
  }
  return [...all.values()].sort((a, b) => Number(a.not_after ?? 0) - Number(b.not_after ?? 0));
}

function Expiry({ certificate, now }: { certificate: CertificateState; now: number }) {
  const [start, end] = [Number(certificate.not_before ?? 0), Number(certificate.not_after ?? 0)];
  const left = end - now;
  const text = `in ${left >= 3 * DAY ? plural(Math.floor(left / DAY), "day") : formatDuration(left)}`;
  if (left < 0) return <Badge tone="danger">Expired</Badge>;
  if (now < start) return <Badge tone="danger">Not valid yet</Badge>;
  // The member reports a problem by the same rule.
  return left < Math.min(30 * DAY, (end - start) / 5) ? <Badge tone="warning">{text}</Badge> : <>{text}</>;
}

export function Certificates({ overview }: { overview: Overview }) {
  const rows = certificatesOf(overview.members ?? []);
  const now = Number(overview.unix_seconds);
  const columns: Column<Used>[] = [
    { title: "Subject", cell: (one) => <Name value={one.subject || "(empty)"} /> },
    {
      title: "Flag",
      cell: (one) => (
        <span class="mono">
          <Name value={[...one.flags].join(" ")} />
        </span>
      ),
    },
    { title: "Members", cell: (one) => <Name value={[...one.members].join(", ")} /> },
    { title: "Valid until", kind: "number", cell: (one) => formatTime(Number(one.not_after ?? 0) * 1000) },
    { title: "Expires", kind: "number", cell: (one) => <Expiry certificate={one} now={now} /> },
  ];
  const none = <p class="muted">The members that respond use no certificates.</p>;
  return (
    <Card title="Certificates">
      <Table label="Certificates" columns={columns} rows={rows} rowKey={(one) => one.key} empty={none} />
    </Card>
  );
}
