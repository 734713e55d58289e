// The navigation and the user. On a narrow screen it is a bar with a menu.
import { useEffect, useState } from "preact/hooks";
import { signOut, useSession } from "../api/session";
import { href, navigate, useRoute } from "../lib/route";
import { switchTheme, useTheme } from "../lib/theme";
import { PAGES } from "../pages";
import { Button, Icon, Name } from "../ui";

function Account() {
  const { authEnabled, user, byCertificate, isRoot } = useSession();
  if (!authEnabled) return <span class="muted">{isRoot && "Authentication is off"}</span>;
  if (!user) {
    const open = () =>
      navigate(href("sign-in", { next: location.hash.startsWith("#/sign-in") ? "" : location.hash }));
    return (
      <Button small onClick={open}>
        Sign in
      </Button>
    );
  }
  return (
    <div class="account">
      <strong>
        <Name value={user} />
      </strong>
      {byCertificate ? (
        <span class="muted">by certificate</span>
      ) : (
        <button type="button" class="link" onClick={signOut}>
          Sign out
        </button>
      )}
    </div>
  );
}

export function Sidebar({ member }: { member: string | undefined }) {
  const route = useRoute();
  const [open, setOpen] = useState(false);
  const other = useTheme() === "dark" ? "light" : "dark";
  useEffect(() => setOpen(false), [route]);
  return (
    <header class={open ? "sidebar open" : "sidebar"}>
      <div class="brand">
        <img src="icon.svg" alt="" width="30" height="30" />
        <div>
          <strong>Kontiki</strong>
          <span class="muted" title="The member that serves this console">
            {member ? <Name value={member} /> : location.host}
          </span>
        </div>
        <button
          type="button"
          class="button quiet menu"
          aria-label="Menu"
          aria-expanded={open}
          onClick={() => setOpen(!open)}
        >
          <Icon name={open ? "close" : "menu"} />
        </button>
      </div>
      <nav aria-label="Pages">
        {PAGES.map(({ path, title, icon }) => (
          <a
            key={path}
            href={href(path)}
            aria-current={path === route.page ? "page" : undefined}
            onClick={() => setOpen(false)}
          >
            <Icon name={icon} />
            {title}
          </a>
        ))}
      </nav>
      <div class="sidebar-foot">
        <Account />
        <Button
          kind="quiet"
          icon={other === "dark" ? "moon" : "sun"}
          label={`Switch to the ${other} theme`}
          onClick={switchTheme}
        />
      </div>
    </header>
  );
}
