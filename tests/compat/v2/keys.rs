//! Generates random `/v2/keys` requests for the sessions that compare Kontiki with etcd. They use few keys and values,
//! so that requests often touch the same key.

use super::client::{Client, FORM, JSON, Request};
use crate::dice::Dice;

const NAMES: [&str; 7] = ["a", "a", "a", "b", "b", "c", "_h"];
const ODD_NAMES: [&str; 10] =
    ["1", "a%20b", "a+b", "%C3%A4", "%3C%26%3E", "a%2Fb", "...", "%22%5C", "%25", "%FF"];
const ODD_PATHS: [&str; 8] = ["", "/", "//a", "/a//b", "/a/./b", "/a/../b", "/..", "x"];
const VALUES: [&str; 3] = ["x", "y", "z"];
const ODD_VALUES: [&str; 9] = [
    "",
    "a+b%20c",
    "%3Cb%3E%26",
    "%22%5C%2F",
    "%00%08%0A%0C%1F%7F",
    "%E2%80%A8%F0%9F%98%80",
    "%FF%C3",
    "a=b",
    "%2B",
];
/// The `ttl` values for generated requests. None is short enough to expire during the test.
const TTLS: [&str; 4] = ["1000", "5000", "315360000", ""];
const TRUE: [&str; 6] = ["true", "true", "true", "1", "T", "TRUE"];
const FIELDS: [&str; 14] = [
    "value",
    "ttl",
    "dir",
    "prevExist",
    "prevValue",
    "prevIndex",
    "refresh",
    "noValueOnSuccess",
    "recursive",
    "sorted",
    "quorum",
    "wait",
    "waitIndex",
    "stream",
];
/// Mostly invalid values for request fields. No field parses any of them as `true` or as a short TTL.
const WRONG: [&str; 11] =
    ["", "yes", "-1", "1.5", "+7", "0x10", "18446744073709551616", "%zz", "%4", "a;b", "False"];
const CONTENT_TYPES: [&str; 9] = [
    "application/x-www-form-urlencoded; charset=UTF-8",
    "Application/X-WWW-Form-Urlencoded",
    "application/x-www-form-urlencoded;",
    "application/x-www-form-urlencoded; charset",
    "multipart/form-data; boundary=\"a;b\"",
    JSON,
    "text/",
    "text/plain x",
    "; a=b",
];

pub async fn step(dice: &mut Dice, client: &mut Client) {
    if dice.one_in(25) {
        wait(dice, client).await;
    } else {
        let path = path(dice);
        client.send(request(dice, client.index, &path)).await;
    }
}

fn key(dice: &mut Dice) -> String {
    let depth = dice.pick(&[1, 2, 2, 2, 3, 3]);
    let mut name = || if dice.one_in(15) { dice.pick(&ODD_NAMES) } else { dice.pick(&NAMES) };
    (0..depth).map(|_| format!("/{}", name())).collect()
}

/// Returns a random key path to append to `/v2/keys`, occasionally a malformed one.
pub fn path(dice: &mut Dice) -> String {
    match dice.below(40) {
        0 => dice.pick(&ODD_PATHS).into(),
        1 => "/".into(),
        2 | 3 => key(dice) + "/",
        _ => key(dice),
    }
}

fn value(dice: &mut Dice) -> &'static str {
    if dice.one_in(6) { dice.pick(&ODD_VALUES) } else { dice.pick(&VALUES) }
}

/// Returns a random request for the key `path` that does not block as a watch. `index` is the v2 store's current index,
/// from which `prevIndex` and `waitIndex` are chosen.
pub fn request(dice: &mut Dice, index: u64, path: &str) -> Request {
    let method = match dice.below(100) {
        0 => dice.pick(&["PATCH", "OPTIONS", "TRACE"]),
        1..3 => "HEAD",
        3..23 => "GET",
        23..29 => "POST",
        29..52 => "DELETE",
        _ => "PUT",
    };
    let mut fields = fields(dice, index, method);
    if dice.one_in(12) {
        let wrong = format!("{}={}", dice.pick(&FIELDS), dice.pick(&WRONG));
        // Of two values for a field, the first counts.
        fields.insert(if wrong.starts_with("sorted") { fields.len() } else { 0 }, wrong);
    }
    let has_body = ["PUT", "POST"].contains(&method);
    let (body, query): (Vec<_>, Vec<_>) = fields.into_iter().partition(|_| has_body && !dice.one_in(4));
    let query = if query.is_empty() { String::new() } else { format!("?{}", query.join("&")) };
    let request = Request::new(method, format!("/v2/keys{path}{query}"));
    match dice.below(40) {
        0 => request.with(dice.pick(&CONTENT_TYPES), body.join("&")),
        1 => Request { body: body.join("&"), ..request },
        2 if method == "DELETE" => request.with(FORM, "recursive=true"),
        _ if has_body => request.with(FORM, body.join("&")),
        _ => request,
    }
}

fn fields(dice: &mut Dice, index: u64, method: &str) -> Vec<String> {
    let recent = index.saturating_sub(dice.below(6) as u64).to_string();
    let (yes, ttl, previous) = (dice.pick(&TRUE), dice.pick(&TTLS), value(dice));
    let exists = dice.pick(&["true", "false"]);
    // Each (n, name, value) is included with a chance of 1 in n.
    let choices: &[(usize, &str, &str)] = match method {
        "PUT" | "POST" if dice.one_in(10) => &[
            (1, "refresh", yes),
            (1, "ttl", ttl),
            (2, "prevExist", "true"),
            (6, "prevValue", previous),
            (8, "value", "x"),
        ],
        "PUT" | "POST" => &[
            (1, "value", value(dice)),
            (5, "ttl", ttl),
            (8, "dir", yes),
            (6, "prevExist", exists),
            (10, "prevValue", previous),
            (14, "prevIndex", &recent),
            (15, "noValueOnSuccess", yes),
            (60, "wait", yes),
        ],
        "DELETE" => &[
            (2, "recursive", yes),
            (4, "dir", yes),
            (7, "prevValue", previous),
            (10, "prevIndex", &recent),
            (15, "noValueOnSuccess", yes),
        ],
        _ => &[(2, "recursive", yes), (2, "sorted", "true"), (5, "quorum", yes), (20, "waitIndex", &recent)],
    };
    let chosen = choices.iter().filter(|(chance, ..)| dice.one_in(*chance));
    chosen.map(|(_, name, value)| format!("{name}={value}")).collect()
}

/// Opens a random v2 watch, sends some requests that may trigger it and a final write that does, and records the
/// watch's response.
async fn wait(dice: &mut Dice, client: &mut Client) {
    const LAST: &str = "the-last-write";
    let key = key(dice);
    let at_root = dice.one_in(8);
    let mut target = format!("/v2/keys{}?wait=true", if at_root { "/" } else { &key });
    if at_root || dice.one_in(2) {
        target += "&recursive=true";
    }
    let streams = dice.one_in(3);
    if streams {
        target += "&stream=true";
    }
    if dice.one_in(20) {
        // A quorum read does not wait.
        client.send(Request::new("GET", target + "&quorum=true")).await;
        return;
    }
    let from_history = dice.one_in(2);
    if from_history {
        let back = dice.pick(&[0, 1, 2, 5, 30, 300, 999, 1_000, 1_001, 2_000]);
        // The first indices belong to the member's own startup entries.
        target += &format!("&waitIndex={}", (client.index + 1).saturating_sub(back).max(4));
    }
    let wait = client.open_wait(Request::new("GET", target)).await;
    for _ in 0..dice.below(5) {
        let path = if dice.one_in(2) { key.clone() } else { format!("{key}/{}", dice.pick(&NAMES)) };
        client.send(request(dice, client.index, &path)).await;
    }
    let key = if at_root { "/a" } else { &key };
    let top = key[1..].split('/').next().and_then(|top| top.split("%2F").next()).expect("a name");
    let last = format!("{LAST}-{}", client.exchanges.len());
    client.send(Request::new("DELETE", format!("/v2/keys/{top}?recursive=true"))).await;
    client.send(Request::new("PUT", format!("/v2/keys{key}?value={last}"))).await;
    // After an event from the history, etcd's stream stays silent.
    client.close_wait(wait, if from_history { "" } else { &last }).await;
}
