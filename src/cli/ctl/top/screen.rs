//! Lays out a sample of `ctl top` as lines of text: as frames for the interactive view, which reacts to key presses,
//! and as plain text for non-interactive output. It builds on the tables from `tables` and does no I/O.

use console::{Key, measure_text_width};

use super::{
    source::Sample,
    table::{Layout, Table},
    tables,
    text::{self, Line, Tone},
};
use crate::wire::kontikipb::problem::Severity;

/// The maximum number of lines that alerts take at the top of the screen, and separately that an update error takes.
/// The Members view lists all alerts.
const ALERTS_MAX: usize = 3;

const HELP: &str = "\
1 to 9, Tab, ←, →     switch the view
↑, ↓, k, j            scroll by a line
PgUp, PgDn, Space     scroll by a page
Home, End             scroll to the start or the end
s                     sort by the next column
a                     show all prefixes, or only the largest
p                     pause or resume the updates
?, h                  show or hide this help
q, Ctrl-C             quit

LIVE       the current values of the keys
HISTORY    replaced values and deletions, which a compaction removes
REQ/S      requests per second, with those that neither read nor write keys
IN, OUT    bytes received from and sent to clients, with the events of watches
LAG        of a member: log entries; of a watch: the age of what it still lacks
MOSTLY     the stage in which a slow request spent most of its time:

receive    the client was slow to send it, or it waited for its turn
authorize  hashing a password, or checking a token or the permissions
propose    this member was short of CPU, or of room for requests
commit     the disks of a quorum, the network between members, or no leader
apply      a large write, a compaction or a defrag, or the backend stalled
confirm    the leader's quorum was slow, or this member lags
read       many keys or large values, or a slow disk
answer     a busy member";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum View {
    Summary,
    Sizes,
    Load,
    Users,
    Clients,
    Slow,
    Watches,
    Members,
    Quotas,
}

impl View {
    fn is_tree(self) -> bool {
        matches!(self, Self::Sizes | Self::Load)
    }
}

const VIEWS: [View; 9] = {
    use View::*;
    [Summary, Sizes, Load, Users, Clients, Slow, Watches, Members, Quotas]
};

/// The size of the terminal, in columns and lines.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub width: usize,
    pub height: usize,
}

/// The state of the interactive view of `top`: the latest sample, and the view, sort order and scroll position that the
/// user chose.
pub struct Screen {
    pub sample: Sample,
    /// The error message of the last update, or `None` if it succeeded.
    pub error: Option<String>,
    pub paused: bool,
    hex: bool,
    /// The view that is currently shown, as an index into [`VIEWS`].
    view: usize,
    help: bool,
    /// Whether the prefix trees list all prefixes (key `a`). By default they list only the largest ones that fit, since
    /// the children of the largest prefix would push the second largest off the screen.
    all: bool,
    /// For each view, the index of the column by which the user chose to sort it, if any.
    sorts: [Option<usize>; VIEWS.len()],
    scroll: usize,
    /// The height in lines of the scrolling area in the last frame, which is how far Page Up and Page Down scroll.
    page: usize,
}

impl Screen {
    pub fn new(sample: Sample, hex: bool) -> Self {
        let sorts = Default::default();
        Self {
            sample,
            error: None,
            paused: false,
            hex,
            view: 0,
            help: false,
            all: false,
            sorts,
            scroll: 0,
            page: 1,
        }
    }

    pub fn handle_key(&mut self, key: &Key) {
        match *key {
            Key::Char(digit @ '1'..='9') => self.switch_view(digit as usize - '1' as usize),
            Key::Tab | Key::ArrowRight => self.switch_view(self.view + 1),
            Key::BackTab | Key::ArrowLeft => self.switch_view(self.view + VIEWS.len() - 1),
            Key::Escape => self.switch_view(if self.help { self.view } else { 0 }),
            Key::Char('?' | 'h') => {
                self.help = !self.help;
                self.scroll = 0;
            }
            Key::ArrowDown | Key::Char('j') => self.scroll = self.scroll.saturating_add(1),
            Key::ArrowUp | Key::Char('k') => self.scroll = self.scroll.saturating_sub(1),
            Key::PageDown | Key::Char(' ') => self.scroll = self.scroll.saturating_add(self.page),
            Key::PageUp => self.scroll = self.scroll.saturating_sub(self.page),
            Key::Home | Key::Char('g') => self.scroll = 0,
            Key::End | Key::Char('G') => self.scroll = usize::MAX,
            Key::Char('s') => {
                self.sorts[self.view] = self.table(VIEWS[self.view]).and_then(|table| table.next_sort());
                self.scroll = 0;
            }
            Key::Char('a') => {
                self.all = !self.all;
                self.scroll = 0;
            }
            Key::Char('p') => self.paused = !self.paused,
            _ => {}
        }
    }

    fn switch_view(&mut self, view: usize) {
        self.view = view % VIEWS.len();
        self.help = false;
        self.scroll = 0;
    }

    fn table(&self, view: View) -> Option<Table> {
        let sample = &self.sample;
        let hex = self.hex;
        let table = match view {
            View::Summary => return None,
            View::Sizes => tables::sizes(sample, hex),
            View::Load => tables::prefixes(sample, hex),
            View::Users => tables::users(sample),
            View::Clients => tables::clients(sample),
            View::Slow => tables::slow(sample),
            View::Watches => tables::watches(sample, true, hex),
            View::Quotas => tables::quotas(&self.sample, self.hex),
            View::Members => tables::members(sample),
        };
        Some(Table { sort: self.sorts[view as usize].or(table.sort), ..table })
    }

    /// Renders the current view as exactly `height` lines of at most `width` columns.
    pub fn frame(&mut self, Size { width, height }: Size) -> Vec<Line> {
        let mut lines = self.render_header(width);
        // In a small terminal, the title and alerts may take at most half of the lines.
        lines.truncate((height / 2).max(1));

        let mut body_height = height.saturating_sub(lines.len() + 1);
        let mut body = self.render_body(width, body_height);
        let one_table = !self.help && !matches!(VIEWS[self.view], View::Summary | View::Members);
        // A single table's header stays in place while its rows scroll.
        if one_table && body_height > 1 && body[0].tone == Tone::Header {
            lines.push(body.remove(0));
            body_height -= 1;
        }

        self.page = body_height.max(1);
        self.scroll = self.scroll.min(body.len().saturating_sub(body_height));
        let more = self.scroll + body_height < body.len();
        lines.extend(body.into_iter().skip(self.scroll).take(body_height));
        lines.resize(height.saturating_sub(1).max(1), Line::blank());
        lines.push(self.render_footer(width, more));
        lines.truncate(height);
        lines
    }

    fn render_header(&self, width: usize) -> Vec<Line> {
        let title = format!("{}{}", if self.paused { "PAUSED  " } else { "" }, title(&self.sample));
        let mut lines = vec![Line::new(Tone::Title, &title, width)];
        if let Some(error) = &self.error {
            let text = format!("NOT UPDATED: {error}");
            lines.extend(Line::wrapped(Tone::Critical, 0, &text, width).into_iter().take(ALERTS_MAX));
        }
        if self.help || VIEWS[self.view] == View::Members {
            return lines;
        }
        let alerts = alerts(&self.sample);
        let shown = if alerts.len() > ALERTS_MAX { ALERTS_MAX - 1 } else { alerts.len() };
        lines.extend(alerts[..shown].iter().map(|alert| Line::new(alert.tone, &alert.text, width)));
        if let Some(next) = alerts.get(shown) {
            let text =
                format!("{} more problems: press 8 for all, and for what to do.", alerts.len() - shown);
            lines.push(Line::new(next.tone, &text, width));
        }
        lines
    }

    fn render_body(&self, width: usize, body_height: usize) -> Vec<Line> {
        if self.help {
            return HELP.lines().map(|line| Line::new(Tone::Plain, line, width)).collect();
        }
        let view = VIEWS[self.view];
        let Some(table) = self.table(view) else { return self.render_summary(width, body_height) };
        let mut lines = if view == View::Members { alerts_in_full(&self.sample, width) } else { Vec::new() };
        let rows =
            if view.is_tree() && !self.all { body_height.saturating_sub(1).max(1) } else { usize::MAX };
        lines.extend(table.lines(Layout { width, rows, details: true }));
        lines
    }

    /// Renders the Summary view: the top rows of every table. The `body_height` available lines are shared out
    /// among the tables in turn.
    fn render_summary(&self, width: usize, body_height: usize) -> Vec<Line> {
        let mut tables = all_tables(&self.sample, self.hex);
        for (view, table) in &mut tables {
            table.sort = self.sorts[*view as usize].or(table.sort);
        }

        let mut rows = Vec::with_capacity(tables.len());
        let mut used = 0;
        for (view, table) in &tables {
            let minimum = match view {
                View::Members => table.rows.len(),
                // The first row of a prefix tree is the total, so show one more.
                View::Sizes | View::Load => 2,
                _ => 1,
            };
            used += table.lines(Layout { width, rows: minimum, details: false }).len();
            rows.push(minimum);
        }

        let mut spare = body_height.saturating_sub(used);
        let spaced = spare >= 3 * tables.len();
        if spaced {
            spare -= tables.len();
        }
        for _ in 0..spare {
            let Some(shortest) = next_to_grow(&tables, &rows) else { break };
            rows[shortest] += 1;
        }

        let mut lines = Vec::new();
        for ((_, table), rows) in tables.iter().zip(rows) {
            if spaced {
                lines.push(Line::blank());
            }
            lines.extend(table.lines(Layout { width, rows, details: false }));
        }
        lines
    }

    /// Renders the footer, which lists the views and the main keyboard shortcuts in the longest form that fits `width`.
    /// `more` adds a hint that the user can scroll down.
    fn render_footer(&self, width: usize, more: bool) -> Line {
        let mut tabs = Vec::with_capacity(VIEWS.len());
        for (index, view) in VIEWS.iter().enumerate() {
            let label = format!("{} {view:?}", index + 1);
            tabs.push(if index == self.view { format!("[{label}]") } else { label });
        }
        let all = tabs.join("  ");
        let current = &tabs[self.view];
        let more_hint = if more { "↓ more  " } else { "" };
        let all_hint = if VIEWS[self.view].is_tree() { "a all  " } else { "" };
        let forms = [
            format!("{all}   {more_hint}{all_hint}s sort  ? help  q quit"),
            format!("{current}  1-9 or Tab views  {more_hint}{all_hint}s sort  ? help  q quit"),
            format!("{current}  ? help  q quit"),
        ];
        let fitting = forms.iter().find(|form| measure_text_width(form) <= width);
        Line::new(Tone::Header, fitting.map_or("? help  q quit", String::as_str), width)
    }
}

/// Returns the index of the table that gets the next spare line of the Summary view, or `None` if all are shown in
/// full. `rows` has the number of rows that each table shows so far.
fn next_to_grow(tables: &[(View, Table)], rows: &[usize]) -> Option<usize> {
    let mut shortest = None;
    let mut least_share = usize::MAX;
    for (index, (view, table)) in tables.iter().enumerate() {
        // Prefix trees get twice the share, because they need more rows to be useful.
        let share = if view.is_tree() { rows[index] } else { 2 * rows[index] };
        if rows[index] < table.rows.len() && share < least_share {
            shortest = Some(index);
            least_share = share;
        }
    }
    shortest
}

/// Renders `sample` as plain text for non-interactive output: the title, the alerts and all tables. Every table except
/// the member list is limited to `rows` rows.
pub fn plain(sample: &Sample, rows: usize, width: usize, hex: bool) -> String {
    let mut lines = Line::wrapped(Tone::Title, 0, &title(sample), width);
    lines.push(Line::blank());
    lines.extend(alerts_in_full(sample, width));
    for (view, table) in all_tables(sample, hex) {
        let rows = if view == View::Members { usize::MAX } else { rows };
        if view != View::Members {
            lines.push(Line::blank());
        }
        lines.extend(table.lines(Layout { width, rows, details: true }));
    }
    lines.iter().map(|line| format!("{}\n", line.text())).collect()
}

fn all_tables(sample: &Sample, hex: bool) -> Vec<(View, Table)> {
    let mut callers = sample.load.users.iter().filter_map(|load| load.caller.as_ref());
    let has_users = callers.any(|caller| !caller.user.is_empty());
    let mut tables = vec![
        (View::Members, tables::members(sample)),
        (View::Sizes, tables::sizes(sample, hex)),
        (View::Quotas, tables::quotas(sample, hex)),
        (View::Load, tables::prefixes(sample, hex)),
        (View::Users, tables::users(sample)),
        (View::Clients, tables::clients(sample)),
        (View::Slow, tables::slow(sample)),
        (View::Watches, tables::watches(sample, false, hex)),
    ];
    tables.retain(|(view, _)| has_users || *view != View::Users);
    tables.retain(|(view, table)| *view != View::Quotas || !table.rows.is_empty());
    tables
}

fn title(sample: &Sample) -> String {
    let period = text::seconds(sample.load.seconds);
    format!("{}; means of {period}, from {}", tables::totals(sample), sample.endpoint)
}

/// A message that `top` shows above its tables: a problem with the cluster, or a member whose clients are missing from
/// the statistics.
struct Alert<'s> {
    tone: Tone,
    text: String,
    advice: &'s str,
}

fn alerts(sample: &Sample) -> Vec<Alert<'_>> {
    let mut alerts = Vec::new();
    for problem in &sample.overview.problems {
        let tone = match problem.severity() {
            Severity::Notice => Tone::Plain,
            Severity::Warning => Tone::Warning,
            Severity::Critical => Tone::Critical,
        };
        let text = format!("{}: {}", problem.severity().as_str_name(), problem.summary);
        alerts.push(Alert { tone, text, advice: &problem.advice });
    }
    for absent in sample.absent() {
        let name = sample.member(absent.member_id);
        let text = format!("The clients of {name} are not counted: {}.", absent.reason);
        alerts.push(Alert { tone: Tone::Warning, text, advice: "" });
    }
    alerts
}

/// Renders every alert of `sample` with its advice, followed by a blank line. Returns no lines if there are no alerts.
fn alerts_in_full(sample: &Sample, width: usize) -> Vec<Line> {
    let mut lines = Vec::new();
    for alert in alerts(sample) {
        lines.extend(Line::wrapped(alert.tone, 0, &alert.text, width));
        if !alert.advice.is_empty() {
            lines.extend(Line::wrapped(Tone::Plain, 2, alert.advice, width));
        }
    }
    if !lines.is_empty() {
        lines.push(Line::blank());
    }
    lines
}
