//! Generates random requests for `/v2/members` and `/v2/machines`, whose responses are compared with etcd's. None adds
//! a member, which would cost the single member its quorum.

use super::{
    client::{Client, FORM, JSON, OWN_ID, OWN_PEER_URL, Request},
    keys,
};
use crate::dice::Dice;

const IDS: [&str; 10] =
    [OWN_ID, OWN_ID, OWN_ID, "1234", "00AB", "zz", "0x1", "10000000000000000", "leader", "a/b"];
const BAD_URLS: [&str; 9] =
    ["", "bad", "127.0.0.1:1", "ftp://a:1", "http://a", "http://a:1/", "http://a:b", "http://[::1", "<a>"];
const BAD_BODIES: [&str; 16] = [
    "",
    " ",
    "{}",
    "null",
    "[]",
    "7",
    "\"a\"",
    "{",
    "{bad",
    "{} x",
    r#"{"peerURLs":[]}"#,
    r#"{"peerURLs":null}"#,
    r#"{"peerURLs":"a"}"#,
    r#"{"peerURLs":{}}"#,
    r#"{"peerURLs":[true]}"#,
    r#"{"peerURLs":[null]}"#,
];
const CONTENT_TYPES: [&str; 5] =
    ["application/json; charset=utf-8", "Application/JSON ;", "Application/JSON", "text/plain; a=b", FORM];
const METHODS: [&str; 6] = ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"];
const OTHER_PATHS: [&str; 9] =
    ["", "/", "/machines", "/machines", "/machines/", "/membersx", "/stats", "/stats/", "/stats/self/"];

pub async fn step(dice: &mut Dice, client: &mut Client) {
    let all = dice.pick(&["/v2/members", "/v2/members/"]);
    let one = format!("/v2/members/{}", dice.pick(&IDS));
    let request = match dice.below(14) {
        0 => Request::new("GET", all),
        1 => Request::new("GET", "/v2/members/leader"),
        2 => Request::new(dice.pick(&METHODS), format!("/v2{}", dice.pick(&OTHER_PATHS))),
        3 => Request::new(
            dice.pick(&METHODS[1..]),
            format!("/v2/stats/{}", dice.pick(&["self", "leader", "store"])),
        ),
        4 => Request::new(dice.pick(&METHODS), if dice.one_in(2) { all } else { &one }),
        5 => Request::new("DELETE", one),
        6..9 => with_urls(dice, Request::new("POST", all)),
        9..12 => with_urls(dice, Request::new("PUT", one)),
        // Membership changes advance the v2 index, which key requests reveal.
        _ => {
            let path = keys::path(dice);
            keys::request(dice, client.index, &path)
        }
    };
    client.send(request).await;
}

fn with_urls(dice: &mut Dice, request: Request) -> Request {
    let field = dice.pick(&["peerURLs", "peerURLs", "peerurls"]);
    let body = match dice.below(6) {
        0 | 1 => dice.pick(&BAD_BODIES).into(),
        2 => format!(r#"{{"{field}":["{OWN_PEER_URL}","{}"]}}"#, dice.pick(&BAD_URLS)),
        3 => format!(r#"{{"{field}":["https://localhost:1"," {OWN_PEER_URL}"],"name":7}}"#),
        _ => format!(r#"{{"{field}":["{OWN_PEER_URL}"]}}"#),
    };
    request.with(if dice.one_in(6) { dice.pick(&CONTENT_TYPES) } else { JSON }, body)
}
