//! Tests the server's flags: that they are parsed and rejected as in etcd 3.5.1, and what they do to a running server.
//! Most tests call the parser directly; those in `effects` start real processes.
#![allow(clippy::unwrap_used)]

mod backup;
mod bootstrap;
mod effects;
mod file;
mod help;
mod ignored;
mod output;
mod refusals;
mod v2;
mod values;
mod zeros;

use std::collections::BTreeMap;

use kontiki::{
    cli::server::{Note, Start, Stop, parse, parse_extended},
    server::settings::{Config, Extensions},
};

/// Splits a command line at spaces into arguments and environment variables. As in a shell, leading `ETCD...=value`
/// words are variables, and `''` is an empty argument.
fn split(line: &str) -> (Vec<String>, BTreeMap<String, String>) {
    let mut env = BTreeMap::new();
    let mut args = Vec::new();
    for word in line.split_whitespace() {
        match word.split_once('=') {
            Some((key, value)) if args.is_empty() && key.starts_with("ETCD") => {
                env.insert(key.to_owned(), value.to_owned());
            }
            Some(_) | None => args.push(if word == "''" { String::new() } else { word.to_owned() }),
        }
    }
    (args, env)
}

fn run(line: &str) -> Result<Start, Stop> {
    let (args, env) = split(line);
    parse(&args, &env)
}

fn extensions(line: &str) -> Extensions {
    let (args, env) = split(line);
    parse_extended(&args, &env).unwrap_or_else(|stop| panic!("{line}: {stop:?}")).1
}

fn config(line: &str) -> Config {
    run(line).unwrap_or_else(|stop| panic!("{line}: {stop:?}")).config
}

fn field(note: &Note, name: &str) -> String {
    let field = note.fields.iter().find(|(field, _)| *field == name);
    field.and_then(|(_, value)| value.as_str()).unwrap_or_default().to_owned()
}

fn texts<T: ToString>(items: &[T]) -> Vec<String> {
    items.iter().map(ToString::to_string).collect()
}
