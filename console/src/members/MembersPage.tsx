// The members, and the changes to them: add, promote, move the leader, remove.
import { useState } from "preact/hooks";
import { useSession } from "../api/session";
import { COLUMNS } from "../cluster/columns";
import { getOverview, labelOf, type MemberState, neverStarted, POLL_MILLIS } from "../cluster/overview";
import { escapeText } from "../lib/bytes";
import { usePoll } from "../lib/poll";
import { href } from "../lib/route";
import { Button, Card, type Column, Loaded, Name, Notice, NotPermitted, Page, Stats, Table } from "../ui";
import { type Action, ACTIONS, AddDialog, ChangeDialog, type DialogProps, StartDialog } from "./dialogs";
import { quorumOf } from "./quorum";
import "./members.css";

type Opened = { kind: "add" } | { kind: Action | "start"; member: MemberState };

function Urls({ urls }: { urls: string[] | undefined }) {
  if (!urls) return <span class="muted">–</span>;
  return (
    <div class="urls mono">
      {urls.map((url) => (
        <Name key={url} value={url} />
      ))}
    </div>
  );
}

function Actions({ member, open }: { member: MemberState; open: (opened: Opened) => void }) {
  const button = (kind: Action | "start", text: string) => (
    <Button small label={`${text}: ${escapeText(labelOf(member))}`} onClick={() => open({ kind, member })}>
      {text}
    </Button>
  );
  const started = !neverStarted(member);
  return (
    <div class="row">
      {!started && !member.name && button("start", "Start flags")}
      {started && member.is_learner && button("promote", ACTIONS.promote.verb)}
      {member.reachable && !member.is_learner && !member.is_leader && button("lead", ACTIONS.lead.verb)}
      {button("remove", ACTIONS.remove.verb)}
    </div>
  );
}

function QuorumStats({ members }: { members: readonly MemberState[] }) {
  const { voters, reachable, needed, spare } = quorumOf(members);
  const items = [
    { label: "Voters reachable", value: `${reachable} of ${voters}` },
    { label: "Quorum", value: needed },
    { label: "Voters that may fail", value: Math.max(0, spare) },
    { label: "Learners", value: members.length - voters },
  ];
  return (
    <>
      {spare < 0 && (
        <Notice tone="danger" title="Without a quorum, the members can't be changed.">
          The <a href={href("cluster")}>Cluster page</a> says what to do.
        </Notice>
      )}
      <Stats items={items} />
    </>
  );
}

function OpenDialog({
  opened,
  open,
  ...props
}: DialogProps & { opened: Opened; open: (opened: Opened) => void }) {
  if (opened.kind === "add")
    return <AddDialog {...props} onAdded={(member) => open({ kind: "start", member })} />;
  // The list may not have a new member yet, and may lose one before its removal has returned.
  const listed = props.members.find(({ id }) => id === opened.member.id);
  const [member, members] = listed
    ? [listed, props.members]
    : [opened.member, [...props.members, opened.member]];
  if (opened.kind === "start") return <StartDialog {...props} member={member} members={members} />;
  return <ChangeDialog {...props} kind={opened.kind} member={member} members={members} />;
}

export function MembersPage() {
  const { isRoot } = useSession();
  const polled = usePoll((signal) => getOverview(signal), [], POLL_MILLIS);
  const [opened, setOpened] = useState<Opened>();
  const members = polled.data?.restricted ? undefined : polled.data?.members;
  const open = (next?: Opened) => {
    setOpened(next);
    polled.reload();
  };
  const columns: Column<MemberState>[] = [
    COLUMNS.member,
    COLUMNS.state,
    COLUMNS.lag,
    { title: "Peer URLs", cell: (member) => <Urls urls={member.peer_urls} /> },
    { title: "Client URLs", cell: (member) => <Urls urls={member.client_urls} /> },
    { title: "Actions", kind: "actions", cell: (member) => <Actions member={member} open={open} /> },
  ];
  const add = members && (
    <Button kind="primary" icon="plus" onClick={() => open({ kind: "add" })}>
      Add a member
    </Button>
  );
  // The response is also restricted when the session has expired, which the shell reports.
  const withheld = isRoot ? (
    <Notice tone="warning" title="The member did not accept your session." />
  ) : (
    <Card>
      <NotPermitted what="the members' details" />
    </Card>
  );
  return (
    <Page title="Members" summary="Change one member at a time, while all others are healthy." actions={add}>
      <Loaded from={polled} what="the members">
        {() =>
          members ? (
            <>
              <QuorumStats members={members} />
              <Card>
                <Table label="Members" columns={columns} rows={members} rowKey={(member) => member.id} />
              </Card>
            </>
          ) : (
            withheld
          )
        }
      </Loaded>
      {opened && members && (
        <OpenDialog opened={opened} open={open} members={members} onClose={() => open()} />
      )}
    </Page>
  );
}
