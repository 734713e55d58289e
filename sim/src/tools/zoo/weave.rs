//! Merges many bug patches of the zoo into one build, in which an environment variable selects the active patch (the
//! technique of mutant schemata).
//!
//! ```text
//!   fn vote(..) { match crate::planted() { 3 => { body in patch 3 } 8 => { body in patch 8 } _ => { original body } } }
//! ```
//!
//! This saves time, because a build takes longer than catching most bugs. It works for patches that only change
//! function bodies, or add a function after another one; any other patch gets its own build. The parser is line-based,
//! and expects source that is formatted by rustfmt.

use std::{collections::BTreeMap, fmt::Write as _};

/// The environment variable that selects, by number, the active bug patch in a build that contains many.
pub const SWITCH: &str = "ZOO_PLANTED";

/// Returns the source code of `planted()`, which reads the number of the active patch from [`SWITCH`]. It is appended
/// to the root of each patched crate.
pub fn switch() -> String {
    format!(
        "pub(crate) fn planted() -> usize {{
    static ON: std::sync::LazyLock<usize> =
        std::sync::LazyLock::new(|| std::env::var({SWITCH:?}).map_or(usize::MAX, |on| on.parse().unwrap()));
    *ON
}}\n"
    )
}

/// A Rust source file, split into function bodies and the text between them.
struct Parts<'a> {
    /// The text outside of function bodies: one piece before each body, ending with the function's signature, and one
    /// after the last body.
    frames: Vec<&'a str>,
    bodies: Vec<&'a str>,
    /// The source of the functions that a patch adds, keyed by the index of the element of `frames` that they precede.
    added: BTreeMap<usize, String>,
}

/// The part of a function in which a line of source is. `indent` is the indentation of the function's first line.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Within {
    Nothing,
    Signature { indent: usize },
    Body { indent: usize },
}

impl<'a> Parts<'a> {
    fn of(source: &'a str) -> Self {
        let mut frames = Vec::new();
        let mut bodies = Vec::new();
        let mut from = 0;
        let mut at = 0;
        let mut within = Within::Nothing;
        for line in source.split_inclusive('\n') {
            let text = line.trim();
            let indent = line.len() - line.trim_start().len();
            if within == Within::Nothing && begins_function(text) {
                within = Within::Signature { indent };
            }
            match within {
                Within::Signature { indent } if text.ends_with('{') => {
                    frames.push(&source[from..at + line.len()]);
                    from = at + line.len();
                    within = Within::Body { indent };
                }
                Within::Signature { .. } if text.ends_with([';', '}']) => within = Within::Nothing,
                Within::Body { indent: function_indent } if function_indent == indent && text == "}" => {
                    bodies.push(&source[from..at]);
                    from = at;
                    within = Within::Nothing;
                }
                _ => {}
            }
            at += line.len();
        }
        frames.push(&source[from..]);
        Self { frames, bodies, added: BTreeMap::new() }
    }

    /// Splits the `patched` version of a file so that its functions line up with those of the original, `own`. A
    /// function whose preceding text and signature don't match the next one of `own` counts as added.
    fn aligned_with(own: &Self, patched: &'a str) -> Self {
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

/// Returns whether `line` starts a function whose body can be switched at run time. A `const fn` does not count,
/// because it can't read the environment.
fn begins_function(line: &str) -> bool {
    let mut words = line.split(' ').skip_while(|word| word.starts_with("pub") || *word == "async");
    words.next() == Some("fn")
}

/// Returns whether a patched file can be part of the shared build: `patched` may differ from `source` only in added
/// functions and in function bodies. A changed function must not return `impl Trait`, because its two bodies would have
/// different types.
pub fn fits(source: &str, patched: &str) -> bool {
    let own = Parts::of(source);
    let other = Parts::aligned_with(&own, patched);

    let mut bodies = own.bodies.iter().zip(&other.bodies).zip(&own.frames);
    own.frames == other.frames
        && bodies.all(|((own, other), frame)| own == other || !returns_impl_trait(frame))
}

/// Returns whether the signature at the end of `frame` has the return type `impl Trait`.
fn returns_impl_trait(frame: &str) -> bool {
    frame.rsplit("fn ").next().is_some_and(|signature| signature.contains("-> impl"))
}

/// Merges patched versions into the file `source`, so that each changed function selects its body by the active patch.
/// `patched` maps each patch's number to the whole patched file, which must satisfy [`fits`].
pub fn weave(source: &str, patched: &BTreeMap<usize, String>) -> String {
    let own = Parts::of(source);
    let others: Vec<(&usize, Parts<'_>)> =
        patched.iter().map(|(number, text)| (number, Parts::aligned_with(&own, text))).collect();
    let mut woven = String::new();
    for (at, frame) in own.frames.iter().enumerate() {
        woven.extend(others.iter().filter_map(|(_, other)| other.added.get(&at).map(String::as_str)));
        woven.push_str(frame);
        let Some(body) = own.bodies.get(at) else { break };
        let mut arms = String::new();
        for (number, other) in others.iter().filter(|(_, other)| other.bodies[at] != *body) {
            let _ = writeln!(arms, "{number} => {{\n{}}}", other.bodies[at]);
        }
        if arms.is_empty() {
            woven.push_str(body);
        } else {
            let _ = writeln!(woven, "match crate::planted() {{\n{arms}_ => {{\n{body}}}\n}}");
        }
    }
    woven
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "const A: u8 = 1;\nfn same() {}\nimpl B {\n    pub(crate) async fn one(\n        &self,\n    ) -> u8 {\n        \
                          if c {\n        }\n        2\n    }\n}\nfn two() -> impl D {\n    3\n}\n";

    #[test]
    fn only_changes_to_function_bodies_can_share_a_build() {
        assert!(fits(SOURCE, &SOURCE.replace('2', "4")));
        assert!(!fits(SOURCE, &SOURCE.replace('1', "4")));
        assert!(!fits(SOURCE, &SOURCE.replace('3', "4")));
        assert!(!fits(SOURCE, &SOURCE.replace("&self", "&mut self")));
    }

    #[test]
    fn added_function_is_included_unconditionally() {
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
