//! Puts many patches into one program, which is told at its start which of them is on (mutant schemata).
//!
//! ```text
//!   fn vote(..) { match crate::planted() { 3 => { as patch 3 has it } 8 => { as patch 8 has it } _ => { as it is } } }
//! ```
//!
//! A build takes longer than most patches need to be caught. This works for a patch that only changes the bodies of
//! functions, or adds one behind another; any other gets a build of its own. Source is read as rustfmt leaves it.

use std::{collections::BTreeMap, fmt::Write as _};

/// The variable that holds the number of the patch that is on.
pub const SWITCH: &str = "ZOO_PLANTED";

/// What the crate's root gets, to read it.
pub fn switch() -> String {
    format!(
        "pub(crate) fn planted() -> usize {{
    static ON: std::sync::LazyLock<usize> =
        std::sync::LazyLock::new(|| std::env::var({SWITCH:?}).map_or(usize::MAX, |on| on.parse().unwrap()));
    *ON
}}\n"
    )
}

/// A file, cut at the braces of its functions.
struct Parts<'a> {
    /// What is before each body, and behind the last.
    frames: Vec<&'a str>,
    bodies: Vec<&'a str>,
    /// Whole functions that a patch has added, by the frame that they stand before.
    added: BTreeMap<usize, String>,
}

impl<'a> Parts<'a> {
    fn of(source: &'a str) -> Self {
        let (mut frames, mut bodies, mut from, mut at) = (Vec::new(), Vec::new(), 0, 0);
        // The indentation of the function whose head or body is read, and whether it is its body.
        let mut within: Option<(usize, bool)> = None;
        for line in source.split_inclusive('\n') {
            let (text, indent) = (line.trim(), line.len() - line.trim_start().len());
            if within.is_none() && begins_function(text) {
                within = Some((indent, false));
            }
            match within {
                Some((own, false)) if text.ends_with('{') => {
                    frames.push(&source[from..at + line.len()]);
                    (from, within) = (at + line.len(), Some((own, true)));
                }
                Some((_, false)) if text.ends_with([';', '}']) => within = None,
                Some((own, true)) if own == indent && text == "}" => {
                    bodies.push(&source[from..at]);
                    (from, within) = (at, None);
                }
                _ => {}
            }
            at += line.len();
        }
        frames.push(&source[from..]);
        Self { frames, bodies, added: BTreeMap::new() }
    }

    /// The same for a patched file. A function whose frame is not the next one of `own` counts as added.
    fn beside(own: &Self, patched: &'a str) -> Self {
        let all = Self::of(patched);
        let mut parts = Self { frames: Vec::new(), bodies: Vec::new(), added: BTreeMap::new() };
        for (frame, body) in all.frames.iter().zip(&all.bodies) {
            if own.frames.get(parts.frames.len()) == Some(frame) {
                parts.frames.push(frame);
                parts.bodies.push(body);
            } else {
                parts.added.entry(parts.frames.len()).or_default().extend([*frame, *body]);
            }
        }
        parts.frames.extend(all.frames.last());
        parts
    }
}

/// A `const fn` can't read the switch, and counts as part of the frame.
fn begins_function(line: &str) -> bool {
    let mut words = line.split(' ').skip_while(|word| word.starts_with("pub") || *word == "async");
    words.next() == Some("fn")
}

/// Whether `patched` differs from `source` only in new functions, and in bodies that can stand side by side. Two bodies
/// of a function that returns an `impl Trait` have different types.
pub fn fits(source: &str, patched: &str) -> bool {
    let own = Parts::of(source);
    let other = Parts::beside(&own, patched);
    let opaque = |frame: &str| frame.rsplit("fn ").next().is_some_and(|head| head.contains("-> impl"));
    let mut bodies = own.bodies.iter().zip(&other.bodies).zip(&own.frames);
    own.frames == other.frames && bodies.all(|((own, other), frame)| own == other || !opaque(frame))
}

/// One file with all versions of its functions. `patched` has the whole file for each patch that [`fits`], by its number.
pub fn weave(source: &str, patched: &BTreeMap<usize, String>) -> String {
    let own = Parts::of(source);
    let others: Vec<(&usize, Parts<'_>)> =
        patched.iter().map(|(number, text)| (number, Parts::beside(&own, text))).collect();
    let mut woven = String::new();
    for (at, frame) in own.frames.iter().enumerate() {
        woven.extend(others.iter().filter_map(|(_, other)| other.added.get(&at).map(String::as_str)));
        woven.push_str(frame);
        let Some(body) = own.bodies.get(at) else { break };
        let mut arms = String::new();
        for (number, other) in others.iter().filter(|(_, other)| other.bodies[at] != *body) {
            let _ = writeln!(arms, "{number} => {{\n{}}}", other.bodies[at]);
        }
        let _ = match arms.is_empty() {
            true => write!(woven, "{body}"),
            false => writeln!(woven, "match crate::planted() {{\n{arms}_ => {{\n{body}}}\n}}"),
        };
    }
    woven
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "const A: u8 = 1;\nfn same() {}\nimpl B {\n    pub(crate) async fn one(\n        &self,\n    ) -> u8 {\n        \
                          if c {\n        }\n        2\n    }\n}\nfn two() -> impl D {\n    3\n}\n";

    #[test]
    fn only_bodies_fit() {
        assert!(fits(SOURCE, &SOURCE.replace('2', "4")));
        assert!(!fits(SOURCE, &SOURCE.replace('1', "4")));
        assert!(!fits(SOURCE, &SOURCE.replace('3', "4")));
        assert!(!fits(SOURCE, &SOURCE.replace("&self", "&mut self")));
    }

    #[test]
    fn a_new_function_is_there_whichever_patch_is_on() {
        let patched = SOURCE.replace("2\n    }\n", "2\n    }\n\n    fn new() {\n        5\n    }\n");
        assert!(fits(SOURCE, &patched));
        assert_eq!(weave(SOURCE, &BTreeMap::from([(0, patched.clone())])), patched);
    }

    #[test]
    fn a_function_gets_an_arm_for_each_patch_that_changes_it() {
        assert_eq!(weave(SOURCE, &BTreeMap::new()), SOURCE);
        let patched = BTreeMap::from([(7, SOURCE.replace('2', "4")), (9, SOURCE.to_owned())]);
        let woven = weave(SOURCE, &patched).split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(
            woven.contains(
                "-> u8 { match crate::planted() { 7 => { if c { } 4 } _ => { if c { } 2 } } } } fn two"
            ),
            "{woven}"
        );
    }
}
