//! Renders a run as one HTML page, for `sim report`. The page explains the violated rule in plain words, and shows a
//! space-time diagram around the moment of the violation.
//!
//! ```text
//!   Plan, Verdict ─▶ collect ─▶ Story (data) ─▶ page.html + page.css + page.js + the data as JSON ─▶ one file
//! ```
//!
//! The page loads no external resources, so it can be shared and opened years later. It holds up to [`EVENTS_MAX`]
//! events. For a longer run it omits heartbeats first, then the events far from the violation, and says how many are
//! missing.
//!
//! The page has neither the bytes of messages nor the contents of disks. To inspect those, `replay` the same plan.

mod collect;
mod data;
mod words;

use anyhow::Context;

use crate::{plan::Plan, run::Verdict};

pub use self::data::Story;

/// The default limit on the number of peer messages, applied batches and watch responses in a report. It keeps the page
/// at about 10 MB.
pub const EVENTS_MAX: usize = 60_000;

const HTML: &str = include_str!("page.html");
const CSS: &str = include_str!("page.css");
/// The JavaScript that is embedded in the report: the data model of the run, followed by the code that draws it.
const JS: &str = concat!(include_str!("model.js"), include_str!("page.js"));

/// Renders the HTML report of a run. `verdict` must include the trace, and `again` holds the arguments of `sim replay`
/// that reproduce the run.
///
/// # Errors
/// If the run can't be written as JSON.
pub fn page(plan: &Plan, verdict: &Verdict, again: &str, events_max: usize) -> anyhow::Result<String> {
    let story = collect::story(plan, verdict, again, events_max);
    let data = serde_json::to_string(&story).context("the run as JSON")?;
    Ok(fill_template(&story.title, &data))
}

/// Fills the placeholders of the HTML template with the title, the CSS, the JSON `data` and the script. Inserted text
/// is not searched for further placeholders.
fn fill_template(title: &str, data: &str) -> String {
    // Escape `<`, because `</` would close the script element, and `<!--` would confuse the HTML parser.
    let data = data.replace('<', "\\u003c");
    let title = title.replace('&', "&amp;").replace('<', "&lt;");
    let parts = [("{{title}}", title.as_str()), ("{{css}}", CSS), ("{{data}}", &data), ("{{js}}", JS)];
    let mut page = String::with_capacity(HTML.len() + data.len() + CSS.len() + JS.len());
    let mut rest = HTML;
    for (mark, text) in parts {
        let Some((before, behind)) = rest.split_once(mark) else { continue };
        page.push_str(before);
        page.push_str(text);
        rest = behind;
    }
    page.push_str(rest);
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_is_filled_once_with_escaped_parts() {
        let page = fill_template("a < b", "{\"x\":\"</script>{{js}}\"}");
        assert!(page.contains("<title>a &lt; b</title>"));
        assert!(page.contains("\\u003c/script>{{js}}"), "data is not looked at for marks");
        assert!(page.contains(JS) && page.contains(CSS));
        assert!(!page.contains("{{title}}") && !page.contains("{{data}}") && !page.contains("{{css}}"));
    }

    #[test]
    fn page_loads_no_external_resources() {
        for part in [HTML, CSS, JS] {
            for asked in
                ["src=", "href=\"http", "@import", "url(h", "url(/", "url(\"", "fetch(", "XMLHttpRequest"]
            {
                assert!(!part.contains(asked), "{asked}");
            }
        }
    }
}
