//! Checks that each relative link in the repository's Markdown files points to an existing file, and to an existing
//! heading if it has an anchor.
#![allow(clippy::disallowed_methods, reason = "reads the repository")]

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::LazyLock,
};

use regex::Regex;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Matches a Markdown link, `[text](target)` or `[label]: target`, and captures the target.
static TARGET: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"\]\(<?([^\s)>]+)[^)]*\)|^\[[^\]^]+\]:\s+(\S+)").expect("a pattern"));
static CODE_SPAN: LazyLock<Regex> = LazyLock::new(|| Regex::new("`[^`]*`").expect("a pattern"));

/// Returns the Markdown files that git tracks. Without git, as in a source archive, returns all those below the
/// repository's root.
fn pages() -> Vec<PathBuf> {
    let listed = Command::new("git").args(["ls-files", "-z", "*.md"]).current_dir(ROOT).output();
    let names = listed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
    let tracked: Vec<_> = names.split_terminator('\0').map(|name| Path::new(ROOT).join(name)).collect();
    if tracked.is_empty() { pages_below(Path::new(ROOT)) } else { tracked }
}

fn pages_below(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if is_markdown(&path) {
            found.push(path);
        } else if path.is_dir() && !path.ends_with("target") && !path.ends_with("node_modules") {
            found.extend(pages_below(&path));
        }
    }
    found
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the lines of the Markdown `text` that are outside fenced code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    let mut fenced = false;
    text.lines().filter(move |line| {
        let fence = line.trim_start().starts_with("```");
        fenced ^= fence;
        !fenced && !fence
    })
}

fn relative_links(text: &str) -> Vec<String> {
    let mut links = Vec::new();
    for line in prose(text) {
        let line = CODE_SPAN.replace_all(line, "");
        links.extend(TARGET.captures_iter(&line).map(|found| found.extract::<1>().1[0].to_owned()));
    }
    links.retain(|link| !link.contains(':'));
    links
}

/// Returns the link anchors of the headings in the Markdown `text`, as GitHub and GitLab generate them. A repeated
/// heading gets a numeric suffix.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    let headings = prose(text).filter(|line| line.starts_with('#'));
    for heading in headings.filter_map(|line| line.trim_start_matches('#').strip_prefix(' ')) {
        let mut plain = TARGET.replace_all(heading.trim(), "").to_lowercase().replace(' ', "-");
        plain.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
        let (mut anchor, mut repeats) = (plain.clone(), 0);
        while !anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{plain}-{repeats}");
        }
    }
    anchors
}

fn broken_links(page: &Path) -> Vec<String> {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_else(|error| panic!("{path:?}: {error}"));
    let mut links = relative_links(&read(page));
    links.retain(|link| {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let target = if file.is_empty() { page.to_owned() } else { page.with_file_name(file) };
        !target.exists()
            || !anchor.is_empty() && is_markdown(&target) && !anchors(&read(&target)).contains(anchor)
    });
    links
}

#[test]
fn every_relative_markdown_link_resolves() {
    let pages = pages();
    assert!(pages.contains(&Path::new(ROOT).join("README.md")), "{pages:?}");
    let mut broken = Vec::new();
    for page in pages.iter().filter(|page| page.exists()) {
        broken.extend(broken_links(page).iter().map(|link| format!("{}: {link}", page.display())));
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn link_checker_reports_missing_files_and_headings() {
    let dir = tempfile::tempdir().expect("a directory");
    let (page, other) = (dir.path().join("page.md"), dir.path().join("other.md"));
    fs::write(other, "# `--wal-dir`, again\n## Twice\n## Twice\n```sh\n# comment\n```\n").expect("a file");
    let text = "# Top\n[a](other.md) [b](other.md#--wal-dir-again) [c](other.md#twice-1) [d](#top) [e](.)\n\
                [f](https://example.org/x) `[g](code.md)`\n```\n[h](fenced.md)\n```\n\
                [`i`](gone.md) ![j](gone.png \"title\") [k](other.md#comment) [l](#bottom)\n[m]: gone/too.md\n";
    fs::write(&page, text).expect("a file");
    assert_eq!(broken_links(&page), ["gone.md", "gone.png", "other.md#comment", "#bottom", "gone/too.md"]);
    assert_eq!(pages_below(dir.path()).len(), 2);
}
