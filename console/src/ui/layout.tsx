// The frame of a page, and of its parts.
import type { ComponentChildren } from "preact";

interface PageProps {
  title: string;
  /** One line below the title. */
  summary?: ComponentChildren;
  actions?: ComponentChildren;
  children: ComponentChildren;
}

export function Page({ title, summary, actions, children }: PageProps) {
  return (
    <div class="page">
      <header class="page-head">
        <div>
          <h1>{title}</h1>
          {summary && <p class="muted">{summary}</p>}
        </div>
        {actions && <div class="row">{actions}</div>}
      </header>
      {children}
    </div>
  );
}

interface CardProps extends Omit<PageProps, "title"> {
  title?: string;
}

/** A table or a state that is a direct child reaches to the card's edges. */
export function Card({ title, summary, actions, children }: CardProps) {
  return (
    <section class="card" aria-label={title}>
      {(title || actions) && (
        <header class="card-head">
          <div>
            {title && <h2>{title}</h2>}
            {summary && <p class="muted">{summary}</p>}
          </div>
          {actions && <div class="row">{actions}</div>}
        </header>
      )}
      {children}
    </section>
  );
}

interface TabsProps {
  label: string;
  tabs: readonly { label: string; href: string; current: boolean }[];
}

/** Views of one thing. They are links, so that each has an address. */
export function Tabs({ label, tabs }: TabsProps) {
  return (
    <nav class="tabs" aria-label={label}>
      {tabs.map((tab) => (
        <a key={tab.label} href={tab.href} aria-current={tab.current ? "true" : undefined}>
          {tab.label}
        </a>
      ))}
    </nav>
  );
}
