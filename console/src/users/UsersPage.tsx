// The page of users and roles: `#/users?view=roles&filter=app`.
import type { ComponentChildren } from "preact";
import { useEffect, useState } from "preact/hooks";
import { useSession } from "../api/session";
import { formatCount } from "../lib/format";
import { usePoll } from "../lib/poll";
import { href, hrefWith, navigate, useRoute } from "../lib/route";
import { Button, Card, Empty, Loaded, NotPermitted, Notice, Page, Tabs, TextField } from "../ui";
import { DisableAuth, EnableAuth } from "./authDialogs";
import { type Listing, listRoles, listUsers, SHOWN_MAX } from "./directory";
import type { Open } from "./parts";
import { PermissionLine } from "./permission";
import { AddRole } from "./roleDialogs";
import { RoleTable, UserTable } from "./tables";
import { AddUser } from "./userDialogs";
import "./users.css";

const TITLE = "Users and roles";
const TYPING_MILLIS = 250;

const FIRST_STEP = {
  user: "Add one for each program and person, and grant it roles.",
  role: "A role permits to read or write some keys. Users get their permissions through roles.",
};

interface ListProps<T> {
  kind: "user" | "role";
  list: (filter: string, signal: AbortSignal) => Promise<Listing<T>>;
  /** Counts the changes made on this page. */
  changes: number;
  onAdd: () => void;
  children: (shown: T[]) => ComponentChildren;
}

function List<T>({ kind, list, changes, onAdd, children }: ListProps<T>) {
  const typed = useRoute().params.get("filter") ?? "";
  const [filter, setFilter] = useState(typed);
  useEffect(() => {
    const timer = setTimeout(() => setFilter(typed), TYPING_MILLIS);
    return () => clearTimeout(timer);
  }, [typed]);
  const listing = usePoll((signal) => list(filter, signal), [filter]);
  const [seen] = useState(changes);
  useEffect(() => void (changes !== seen && listing.reload()), [changes]);

  const empty = filter ? (
    <Empty icon="search" title={`No ${kind} has this in its name`} />
  ) : (
    <Empty icon="user" title={`There are no ${kind}s yet`}>
      {FIRST_STEP[kind]}
    </Empty>
  );
  return (
    <Card>
      <div class="users-tools">
        <TextField
          hideLabel
          type="search"
          label={`Filter ${kind}s`}
          placeholder={`Filter ${kind}s`}
          value={typed}
          onChange={(text) => navigate(hrefWith({ filter: text }), { replace: true })}
        />
        <Button kind="primary" icon="plus" onClick={onAdd}>
          Add {kind}
        </Button>
      </div>
      <Loaded from={listing} what={`the ${kind}s`}>
        {({ shown, count }) => (
          <>
            {count > SHOWN_MAX && (
              <p class="muted">
                These are the first {SHOWN_MAX} of {formatCount(count)}. The filter finds the others.
              </p>
            )}
            {shown.length > 0 ? children(shown) : empty}
          </>
        )}
      </Loaded>
    </Card>
  );
}

/** What a user without the role root sees. */
function OwnPermissions() {
  const { permissions } = useSession();
  return (
    <Page title={TITLE}>
      <Card title="Your permissions">
        {permissions.length === 0 && <p class="muted">You may read and write no keys.</p>}
        <ul class="permissions">
          {permissions.map((permission, index) => (
            <li key={index} class="granted">
              <PermissionLine permission={permission} />
            </li>
          ))}
        </ul>
      </Card>
      <Card>
        <NotPermitted what="other users and roles" />
      </Card>
    </Page>
  );
}

export function UsersPage() {
  const { authEnabled, isRoot, refresh } = useSession();
  const showsRoles = useRoute().params.get("view") === "roles";
  const [dialog, setDialog] = useState<ComponentChildren>(null);
  const [changes, setChanges] = useState(0);
  const onDone = () => {
    setChanges((count) => count + 1);
    refresh();
  };
  const open: Open = (render) => setDialog(render({ onClose: () => setDialog(null), onDone }));
  if (!isRoot) return <OwnPermissions />;

  const turnOn = (
    <Button onClick={() => open((asking) => <EnableAuth {...asking} />)}>Turn authentication on</Button>
  );
  const turnOff = (
    <Button onClick={() => open((asking) => <DisableAuth {...asking} />)}>Turn authentication off</Button>
  );
  const tabs = [
    { label: "Users", href: href("users"), current: !showsRoles },
    { label: "Roles", href: href("users", { view: "roles" }), current: showsRoles },
  ];
  return (
    <Page title={TITLE} summary="Who may read and write which keys." actions={authEnabled && turnOff}>
      {!authEnabled && (
        <Notice title="Authentication is off." actions={turnOn}>
          Anyone who can connect may do everything. Users and roles count once it is on.
        </Notice>
      )}
      <Tabs label="Users or roles" tabs={tabs} />
      {showsRoles ? (
        <List
          key="roles"
          kind="role"
          list={listRoles}
          changes={changes}
          onAdd={() => open((asking) => <AddRole {...asking} />)}
        >
          {(roles) => <RoleTable roles={roles} open={open} />}
        </List>
      ) : (
        <List
          key="users"
          kind="user"
          list={listUsers}
          changes={changes}
          onAdd={() => open((asking) => <AddUser {...asking} />)}
        >
          {(users) => <UserTable users={users} open={open} />}
        </List>
      )}
      {dialog}
    </Page>
  );
}
