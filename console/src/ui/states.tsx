// What a page or a card shows while it has no data.
import type { ComponentChildren } from "preact";
import { isKind } from "../api/errors";
import { useSession } from "../api/session";
import type { Polled } from "../lib/poll";
import { Button } from "./Button";
import { Icon, type IconName } from "./Icon";
import { Notice } from "./Notice";
import { Name } from "./values";

/** `what` is the object of a sentence here and below, as "the leases". */
export function Loading({ what }: { what: string }) {
  return (
    <div class="state loading" role="status">
      <span class="spinner" />
      <p>Loading {what}…</p>
    </div>
  );
}

interface EmptyProps {
  title: string;
  icon?: IconName;
  /** How something gets here. */
  children?: ComponentChildren;
  actions?: ComponentChildren;
}

export function Empty({ title, icon = "empty", children, actions }: EmptyProps) {
  return (
    <div class="state">
      <Icon name={icon} />
      <strong>{title}</strong>
      {children && <p>{children}</p>}
      {actions && <div class="row">{actions}</div>}
    </div>
  );
}

export function NotPermitted({ what, needs = "the role root" }: { what: string; needs?: string }) {
  const { user } = useSession();
  return (
    <Empty icon="lock" title={`You may not see ${what}`}>
      That takes {needs}, which {user ? <Name value={user} /> : "this user"} does not have.
    </Empty>
  );
}

export function Failed({ what, error, retry }: { what: string; error: Error; retry?: () => void }) {
  return (
    <div role="alert">
      <Empty
        icon="warning"
        title={`Could not load ${what}`}
        actions={retry && <Button onClick={retry}>Try again</Button>}
      >
        {error.message}
      </Empty>
    </div>
  );
}

interface LoadedProps<T> {
  from: Polled<T>;
  what: string;
  /** What a user lacks who is refused; by default the role root. */
  needs?: string;
  children: (data: T) => ComponentChildren;
}

/** Shows the data, or why there is none. Old data stays, with a warning. */
export function Loaded<T>({ from: { data, error, reload }, what, needs, children }: LoadedProps<T>) {
  if (isKind(error, "denied")) return <NotPermitted what={what} needs={needs} />;
  if (data === undefined)
    return error ? <Failed what={what} error={error} retry={reload} /> : <Loading what={what} />;
  // The shell reports these two, once for the whole page.
  const reported = isKind(error, "unreachable") || isKind(error, "unauthenticated");
  return (
    <>
      {error && !reported && (
        <Notice tone="warning" title={`Could not refresh ${what}.`}>
          {error.message}
        </Notice>
      )}
      {children(data)}
    </>
  );
}
