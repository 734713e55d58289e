// The columns of a table of members.
import { useSession } from "../api/session";
import { escapeText } from "../lib/bytes";
import { formatBytes, formatDuration, formatId, plural } from "../lib/format";
import { Badge, type Column, Name } from "../ui";
import { labelOf, type MemberState, neverStarted } from "./overview";
import { QuotaUse } from "./QuotaUse";
import "./columns.css";

const UNKNOWN = <span class="muted">–</span>;

function Identity({ member }: { member: MemberState }) {
  const serves = useSession().memberId === member.id;
  return (
    <div class="two-lines">
      <strong>
        <Name value={labelOf(member)} />
      </strong>
      <small>
        {member.name && <span class="mono">{formatId(member.id)}</span>}
        {serves && <span> {member.name && "· "}serves this page</span>}
      </small>
    </div>
  );
}

function State({ member }: { member: MemberState }) {
  const { reachable, is_leader, is_learner, report, peer_urls } = member;
  // A restricted response does not say whether another member votes.
  const role = is_learner ? "Learner" : peer_urls || report ? "Follower" : "Connected";
  const lost = report && !report.leader_id;
  return (
    <div class="row badges" title={member.reason && escapeText(member.reason)}>
      {reachable && is_leader && <Badge tone="info">Leader</Badge>}
      {!is_leader && (is_learner || (reachable && !lost)) && <Badge>{role}</Badge>}
      {lost && <Badge tone="warning">No leader</Badge>}
      {neverStarted(member) && <Badge tone="warning">Never started</Badge>}
      {!reachable && !neverStarted(member) && <Badge tone="danger">Unreachable</Badge>}
      {member.alarms?.map((alarm) => (
        <Badge key={alarm} tone="danger">
          {escapeText(alarm)}
        </Badge>
      ))}
    </div>
  );
}

function Version({ member: { runs_etcd, etcd_version, kontiki_version, report } }: { member: MemberState }) {
  if (!etcd_version) return UNKNOWN;
  if (runs_etcd) return <Name value={`etcd ${etcd_version}`} />;
  return (
    <div class="two-lines">
      <Name value={`Kontiki ${kontiki_version ?? (report ? "" : "(earlier release)")}`} />
      <small>
        <Name value={`to peers ${etcd_version}`} />
      </small>
    </div>
  );
}

function Size({ member: { report } }: { member: MemberState }) {
  if (!report) return UNKNOWN;
  const title = `${formatBytes(report.size_bytes)} on the disk`;
  return <QuotaUse used={report.used_bytes} limit={report.quota_bytes} format={formatBytes} title={title} />;
}

function lagOf({ lag_known, lag_entries }: MemberState) {
  if (!lag_known) return UNKNOWN;
  return <span class="nowrap">{lag_entries ? plural(lag_entries, "entry", "entries") : "none"}</span>;
}

export const COLUMNS = {
  member: { title: "Member", cell: (member) => <Identity member={member} /> },
  state: { title: "State", cell: (member) => <State member={member} /> },
  lag: { title: "Lag", cell: lagOf },
  version: { title: "Version", cell: (member) => <Version member={member} /> },
  size: { title: "Size", cell: (member) => <Size member={member} /> },
  uptime: {
    title: "Up for",
    kind: "number",
    cell: ({ report }) => (report ? formatDuration(report.uptime_seconds) : UNKNOWN),
  },
} satisfies Record<string, Column<MemberState>>;
