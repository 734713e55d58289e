// The frame around the pages. It decides between a page, the sign-in and an error.
import type { ComponentChildren } from "preact";
import { useEffect, useErrorBoundary, useMemo, useRef } from "preact/hooks";
import { expired } from "../api/credentials";
import { asError, isKind } from "../api/errors";
import { SessionContext, sessionOf, signOut, useSession } from "../api/session";
import { href, navigate, useRoute } from "../lib/route";
import { useStore } from "../lib/store";
import { PAGES, type PageEntry } from "../pages";
import { Empty, Failed, Loading, toast } from "../ui";
import { Toasts } from "../ui/toasts";
import { Alarms } from "./Alarms";
import { isGone, useMembers, useWhoAmI } from "./connection";
import { MemberGone } from "./MemberGone";
import { Sidebar } from "./Sidebar";
import { SignInAgain, SignInPage } from "./SignIn";

/** A bug in a page leaves the navigation working. */
function Boundary({ children }: { children: ComponentChildren }) {
  const [error, retry] = useErrorBoundary((error) => reportError(error)) as [unknown, () => void];
  return error ? <Failed what="this page" error={asError(error)} retry={retry} /> : <>{children}</>;
}

function Content({ entry }: { entry: PageEntry | undefined }) {
  const { page, params } = useRoute();
  const { authEnabled, user } = useSession();
  const anonymous = authEnabled && !user;
  useEffect(() => {
    if (page !== "sign-in" || anonymous) return;
    const next = params.get("next");
    navigate(next?.startsWith("#/") ? next : href("cluster"), { replace: true });
  }, [page, params, anonymous]);

  if (anonymous && !entry?.open) return <SignInPage />;
  if (page === "sign-in") return null;
  if (!entry) {
    return (
      <Empty icon="search" title="There is no such page">
        Check the address, or go to the <a href={href("cluster")}>Cluster page</a>.
      </Empty>
    );
  }
  // Nothing that one user has loaded stays for the next.
  return (
    <Boundary key={`${page} ${user}`}>
      <entry.view />
    </Boundary>
  );
}

export function App() {
  const { page } = useRoute();
  const entry = PAGES.find(({ path }) => path === page);
  const who = useWhoAmI();
  const members = useMembers();
  const session = useMemo(
    () => sessionOf(who.data ?? {}, who.reload),
    [JSON.stringify({ ...who.data, header: who.data?.header?.member_id })],
  );
  const member = members.find(({ ID }) => ID === session.memberId)?.name;

  const expiry = useStore(expired);
  const keepPage = session.user !== "" && !entry?.open;
  useEffect(() => {
    if (expiry === undefined || keepPage) return;
    toast(expiry, "warning");
    signOut();
  }, [expiry, keepPage]);

  const main = useRef<HTMLElement>(null);
  useEffect(() => scrollTo(0, 0), [page]);
  useEffect(() => {
    document.title = [entry?.title, member, "Kontiki"].filter(Boolean).join(" · ");
  }, [entry, member]);

  const failed = who.error && !isKind(who.error, "unauthenticated");
  return (
    <SessionContext.Provider value={session}>
      <button type="button" class="button skip" onClick={() => main.current?.focus()}>
        Skip to the content
      </button>
      <Sidebar member={member} />
      <main ref={main} tabIndex={-1}>
        {who.data && isGone(who.error) && <MemberGone members={members} memberId={session.memberId} />}
        {who.data && page !== "cluster" && <Alarms />}
        {who.data && <Content entry={entry} />}
        {!who.data && !failed && <Loading what="the console" />}
        {!who.data && failed && who.error && (
          <Failed what="the console" error={who.error} retry={who.reload} />
        )}
      </main>
      {expiry !== undefined && keepPage && <SignInAgain user={session.user} reason={expiry} />}
      <Toasts />
    </SessionContext.Provider>
  );
}
