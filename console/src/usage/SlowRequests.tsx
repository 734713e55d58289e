// The last slow requests, each with a bar of its stages.
import type { Member } from "../api/types";
import { escapeText } from "../lib/bytes";
import { formatDuration, formatPercent, formatTime } from "../lib/format";
import { Badge, Card, type Column, Empty, Name, Table } from "../ui";
import type { Load, SlowRequest } from "./api";
import { useFirst } from "./Callers";
import { Client, memberName } from "./parts";
import { dominantStage, stageColour } from "./stages";

const SHOWN = 10;
/** Shorter stages are only in the bar's tooltip. */
const NAMED_SHARE_MIN = 0.05;

function Stages({ request: { stages = [], seconds: total = 0 } }: { request: SlowRequest }) {
  const all = stages.map(({ stage, seconds }) => `${stage} ${formatDuration(seconds)}`).join(", ");
  const dominant = dominantStage(stages);
  const named = stages.filter(({ seconds = 0 }) => seconds >= total * NAMED_SHARE_MIN);
  return (
    <div class="stages">
      <div class="stage-bar" role="img" aria-label={all} title={all}>
        {stages.map(({ stage, seconds = 0 }, at) => (
          <span key={at} style={{ width: `${(100 * seconds) / total}%`, "--colour": stageColour(stage) }} />
        ))}
      </div>
      <div class="row">
        {named.map(({ stage, seconds }, at) => (
          <span key={at} class="nowrap">
            <span class="colour-mark" style={{ "--colour": stageColour(stage) }} /> {stage}{" "}
            {formatDuration(seconds)}
          </span>
        ))}
      </div>
      {dominant && (
        <p class="muted">
          {formatPercent(dominant.share)} in {dominant.stage}. {dominant.meaning}
        </p>
      )}
    </div>
  );
}

function Request({ request: { method, code, summary = "" } }: { request: SlowRequest }) {
  return (
    <div class="lines">
      <span>
        <strong>{method}</strong> {code !== "Ok" && <Badge tone="danger">{code}</Badge>}
      </span>
      {/* The member has escaped the keys in it, so its backslashes stay single. */}
      <bdi class="bytes summary">{summary.replace(/[^\\]+/g, (text) => escapeText(text))}</bdi>
    </div>
  );
}

export function SlowRequests({ load, members }: { load: Load; members: readonly Member[] }) {
  const { shown, toggle } = useFirst(load.slow ?? [], SHOWN);
  const threshold = formatDuration(load.slow_seconds);
  const ended = ({ unix_millis, member_id }: SlowRequest) => (
    <span class="lines">
      <span class="nowrap">{formatTime(unix_millis)}</span>
      <small class="muted">
        at <Name value={memberName(members, member_id)} />
      </small>
    </span>
  );
  const columns: Column<SlowRequest>[] = [
    { title: "Request", cell: (request) => <Request request={request} /> },
    { title: "Client", cell: ({ caller }) => <Client caller={caller} /> },
    { title: "Ended", cell: ended },
    { title: "Took", kind: "number", cell: ({ seconds }) => <strong>{formatDuration(seconds)}</strong> },
    { title: "Stages", cell: (request) => <Stages request={request} /> },
  ];
  const empty = (
    <Empty icon="ok" title={`No request took longer than ${threshold}`}>
      <code>--warning-unary-request-duration</code> sets that time.
    </Empty>
  );
  return (
    <Card
      title="Slow requests"
      summary={shown.length > 0 && `The latest that took longer than ${threshold}.`}
      actions={toggle}
    >
      <Table
        label="Slow requests"
        columns={columns}
        rows={shown}
        rowKey={({ member_id, unix_millis, seconds }) => `${member_id} ${unix_millis} ${seconds}`}
        empty={empty}
      />
    </Card>
  );
}
