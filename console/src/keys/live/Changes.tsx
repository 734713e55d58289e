// The list of changes under the prefix.
import { ApiError } from "../../api/errors";
import { formatBytes, formatTime } from "../../lib/format";
import { hrefWith } from "../../lib/route";
import { Badge, Button, Card, Empty, Notice } from "../../ui";
import { type Key, keyText } from "../key";
import type { Change, Gap } from "./feed";
import { CHANGES_MAX, type Live } from "./live";

const GAPS: Record<Gap, string> = {
  compacted: "Some changes are missing here: they were compacted while this page was not connected.",
  flood: "Some changes are missing here: they came faster than this page follows.",
  rewound:
    "The member is at an older revision than before, as after a restore. Some of these changes may be undone.",
};

export function ChangeBadge({ kind }: { kind: Change["kind"] }) {
  return <Badge tone={({ created: "ok", changed: "info", deleted: "danger" } as const)[kind]}>{kind}</Badge>;
}

function Status({ live }: { live: Live }) {
  if (live.paused) return <Badge>Paused</Badge>;
  if (live.status === "live") return <Badge tone="ok">Live</Badge>;
  return live.status === "broken" ? <Badge tone="warning">Reconnecting</Badge> : <Badge>Connecting</Badge>;
}

export function Changes({ live, prefix }: { live: Live; prefix: Key }) {
  const { changes, paused, gap, error } = live;
  const refused = error instanceof ApiError && ["refused", "denied"].includes(error.kind);
  const actions = (
    <>
      <Status live={live} />
      <Button small onClick={() => live.setPaused(!paused)}>
        {paused ? "Resume" : "Pause"}
      </Button>
    </>
  );
  return (
    <Card
      title="Changes"
      summary={changes.length === CHANGES_MAX && `The last ${CHANGES_MAX}`}
      actions={actions}
    >
      {refused && (
        <Notice tone="warning" title="Could not watch the keys.">
          {error.message}
        </Notice>
      )}
      {paused === "by a flood" ? (
        <Notice tone="warning" title="These keys change too fast to follow.">
          The tree and this list stand still. Choose a longer prefix, or resume.
        </Notice>
      ) : (
        gap && <Notice>{GAPS[gap]}</Notice>
      )}
      {changes.length === 0 ? (
        <Empty icon="pulse" title="No changes yet">
          Changes {prefix && "under this prefix "}appear here as they happen.
        </Empty>
      ) : (
        <ol class="changes">
          {changes.map(({ key, revision, kind, bytes, at }) => (
            <li key={`${revision} ${key}`}>
              <ChangeBadge kind={kind} />
              <a href={hrefWith({ key: keyText(key), view: "history", revision })}>
                <bdi class="bytes">{keyText(key)}</bdi>
              </a>
              <span class="muted" title={`Revision ${revision}`}>
                {kind !== "deleted" && `${formatBytes(bytes)} · `}
                {formatTime(at)}
              </span>
            </li>
          ))}
        </ol>
      )}
    </Card>
  );
}
