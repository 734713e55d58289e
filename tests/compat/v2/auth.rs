//! Generates the random requests of the v2 auth session, whose responses are compared with etcd's. They manage users
//! and roles under `/v2/auth`, and access keys and members with various credentials.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Value, json};

use super::{
    client::{Client, FORM, JSON, Request},
    keys,
};
use crate::dice::Dice;

const USERS: [&str; 7] = ["root", "ann", "ann", "bob", "bob", "_hidden", "a&b"];
const ROLES: [&str; 7] = ["root", "guest", "guest", "r1", "r1", "r2", "_hidden"];
const PATTERNS: [&str; 9] = ["/*", "*", "/a", "/a*", "/a/*", "/b/*", "/b/a", "/c*", "/*/a"];
const ODD_BODIES: [&str; 12] = [
    "",
    "{",
    "[]",
    "null",
    "{}",
    r#"{"user":1,"role":1}"#,
    r#"{"USER":"ann","Password":"pw","ROLE":"r2"} and more"#,
    r#"{"user":"ann","roles":"r1","role":"r1","permissions":[]}"#,
    r#"{"user":"ann","password":null,"roles":null,"role":"r1","permissions":null,"grant":null}"#,
    r#"{"user":"bob","password":"pw","roles":[],"role":"r2","permissions":{"kv":{"read":[]}},"revoke":null}"#,
    r#"{"role":"r1","grant":{},"revoke":{"kv":{"write":[]}}}"#,
    r#"{"role":"r2","permissions":{"KV":{"read":[1]}}}"#,
];
const ODD_PATHS: [&str; 7] =
    ["", "/", "/enable/", "/users/ann/roles", "/roles/r1/x", "/users/ann/", "/rolesx"];
const ODD_AUTHORIZATIONS: [&str; 6] =
    ["", "Basic", "Basic !", "Basic cm9vdA==", "Bearer a", "basic cm9vdDpwdw=="];

pub async fn step(dice: &mut Dice, client: &mut Client) {
    let (user, role) = (dice.pick(&USERS), dice.pick(&ROLES));
    let (of_user, of_role) = (format!("/v2/auth/users/{user}"), format!("/v2/auth/roles/{role}"));
    let lists = ["/v2/auth/users", "/v2/auth/users/", "/v2/auth/roles", "/v2/auth/roles/"];
    let any_method = dice.pick(&["GET", "HEAD", "PUT", "POST", "DELETE"]);
    let choice = dice.below(100);
    let request = match choice {
        0..12 => Request::new("PUT", of_user).with(JSON, user_body(dice, user)),
        12..26 => Request::new("PUT", of_role).with(dice.pick(&[JSON, FORM]), role_body(dice, role)),
        26..31 => Request::new("PUT", if dice.one_in(2) { of_user } else { of_role })
            .with(JSON, dice.pick(&ODD_BODIES)),
        31..37 => Request::new("GET", if dice.one_in(2) { of_user } else { of_role }),
        37..41 => Request::new("DELETE", if dice.one_in(2) { of_user } else { of_role }),
        41..45 => Request::new("GET", dice.pick(&lists)),
        45..50 => Request::new(dice.pick(&["PUT", "PUT", "PUT", "GET", "DELETE"]), "/v2/auth/enable"),
        50 => Request::new(any_method, format!("/v2/auth{}", dice.pick(&ODD_PATHS))),
        51 => {
            Request::new(any_method, dice.pick(&["/v2/auth/enable", "/v2/auth/roles", "/v2/auth/users/ann"]))
        }
        52..55 => Request::new(any_method, dice.pick(&["/v2/members", "/v2/members/1234"])),
        _ => {
            let path = keys::path(dice);
            keys::request(dice, client.index, &path)
        }
    };
    let basic = |user, password| Some(format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))));
    let authorization = match dice.below(20) {
        0..16 if choice < 50 => basic("root", "pw"),
        0..6 | 16 => None,
        17 => Some(dice.pick(&ODD_AUTHORIZATIONS).to_owned()),
        _ => basic(dice.pick(&USERS), dice.pick(&["pw", "pw", "pw", "pw", "p:w"])),
    };
    client.send(Request { authorization, ..request }).await;
}

fn list(dice: &mut Dice, of: &[&'static str]) -> Vec<&'static str> {
    (0..dice.pick(&[0, 1, 1, 1, 2])).map(|_| dice.pick(of)).collect()
}

/// Returns a JSON object with the field `name`, given as (field, value), whose value is occasionally wrong. Each (n,
/// field, value) of `fields` is included with a chance of 1 in n.
fn object(dice: &mut Dice, name: (&str, &str), fields: Vec<(usize, &str, Value)>) -> String {
    let mut object = json!({name.0: if dice.one_in(20) { "other" } else { name.1 }});
    for (_, field, value) in fields.into_iter().filter(|(chance, ..)| dice.one_in(*chance)) {
        object[field] = value;
    }
    object.to_string()
}

fn user_body(dice: &mut Dice, user: &str) -> String {
    // Root keeps its password, or the session would lock itself out.
    let password = if user == "root" { "pw" } else { dice.pick(&["pw", "pw", "pw", "pw", "p:w", ""]) };
    let fields = vec![
        (dice.pick(&[1, 3]), "password", json!(password)),
        (4, "roles", json!(list(dice, &ROLES))),
        (3, "grant", json!(list(dice, &ROLES[1..]))),
        (5, "revoke", json!(list(dice, &ROLES))),
    ];
    object(dice, ("user", user), fields)
}

fn role_body(dice: &mut Dice, role: &str) -> String {
    let mut permissions = || json!({"kv": {"read": list(dice, &PATTERNS), "write": list(dice, &PATTERNS)}});
    let fields =
        vec![(4, "permissions", permissions()), (3, "grant", permissions()), (2, "revoke", permissions())];
    object(dice, ("role", role), fields)
}
