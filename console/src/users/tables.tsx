// The tables of users and of roles. While auth is on, they don't offer what would remove root: the member refuses it.
import { useSession } from "../api/session";
import { escapeText } from "../lib/bytes";
import { href } from "../lib/route";
import { Badge, Button, type Column, Name, Table } from "../ui";
import { type Role, ROOT, type User } from "./directory";
import { Granted, type Open } from "./parts";
import { PermissionLine } from "./permission";
import { DeleteRole, GrantPermission, RevokePermission } from "./roleDialogs";
import { ChangePassword, DeleteUser, GrantRole, RevokeRole } from "./userDialogs";

const KEPT = "It stays while authentication is on";

export function UserTable({ users, open }: { users: User[]; open: Open }) {
  const session = useSession();
  const isKept = (user: User) => session.authEnabled && user.name === ROOT;
  const roles = (user: User) => (
    <ul class="roles">
      {user.roles.map((role) => (
        <Granted
          key={role}
          label={`Revoke ${escapeText(role)}`}
          onRevoke={
            isKept(user) && role === ROOT
              ? undefined
              : () => open((asking) => <RevokeRole {...asking} user={user} role={role} />)
          }
        >
          {role === ROOT ? (
            <span>root</span>
          ) : (
            <a href={href("users", { view: "roles", filter: role })}>
              <Name value={role} />
            </a>
          )}
        </Granted>
      ))}
    </ul>
  );
  const actions = (user: User) => (
    <div class="row">
      <Button small onClick={() => open((asking) => <GrantRole {...asking} user={user} />)}>
        Grant role
      </Button>
      <Button small onClick={() => open((asking) => <ChangePassword {...asking} user={user} />)}>
        Change password
      </Button>
      <Button
        small
        disabled={isKept(user)}
        title={isKept(user) ? KEPT : undefined}
        onClick={() => open((asking) => <DeleteUser {...asking} user={user} />)}
      >
        Delete
      </Button>
    </div>
  );
  const columns: Column<User>[] = [
    {
      title: "User",
      cell: ({ name }) => (
        <>
          <strong>
            <Name value={name} />
          </strong>{" "}
          {name === session.user && <Badge tone="info">you</Badge>}
        </>
      ),
    },
    {
      title: "Roles",
      cell: (user) => (user.roles.length > 0 ? roles(user) : <span class="muted">none</span>),
    },
    { title: "Actions", kind: "actions", cell: actions },
  ];
  return <Table label="Users" columns={columns} rows={users} rowKey={({ name }) => name} />;
}

export function RoleTable({ roles, open }: { roles: Role[]; open: Open }) {
  const { authEnabled } = useSession();
  const isKept = (role: Role) => authEnabled && role.name === ROOT;
  const permissions = (role: Role) => {
    if (role.name === ROOT) return "everything";
    if (role.permissions.length === 0) return <span class="muted">none</span>;
    return (
      <ul class="permissions">
        {role.permissions.map((permission) => (
          <Granted
            key={`${permission.key} ${permission.range_end}`}
            label="Revoke this permission"
            onRevoke={() =>
              open((asking) => <RevokePermission {...asking} role={role} permission={permission} />)
            }
          >
            <PermissionLine permission={permission} />
          </Granted>
        ))}
      </ul>
    );
  };
  const actions = (role: Role) => (
    <div class="row">
      {role.name !== ROOT && (
        <Button small onClick={() => open((asking) => <GrantPermission {...asking} role={role} />)}>
          Grant permission
        </Button>
      )}
      <Button
        small
        disabled={isKept(role)}
        title={isKept(role) ? KEPT : undefined}
        onClick={() => open((asking) => <DeleteRole {...asking} role={role} />)}
      >
        Delete
      </Button>
    </div>
  );
  const columns: Column<Role>[] = [
    {
      title: "Role",
      cell: ({ name }) => (
        <strong>
          <Name value={name} />
        </strong>
      ),
    },
    { title: "Permissions", cell: permissions },
    { title: "Actions", kind: "actions", cell: actions },
  ];
  return <Table label="Roles" columns={columns} rows={roles} rowKey={({ name }) => name} />;
}
