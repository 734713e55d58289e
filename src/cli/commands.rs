//! The entry point of the binary: dispatches a command line to the server or to one of the tools. It also implements
//! Kontiki's own commands `help`, `version` and `completion`, and dispatches `init` and `cert`. If the binary is invoked as `etcd`, these words are
//! errors, as they are for etcd.

use clap::{Arg, ArgAction, Command, CommandFactory as _, builder::PossibleValuesParser};

use super::{
    Role, bench,
    completion::{self, described},
    ctl,
    fail::{self, Failure},
    flags::{Flag, Value},
    init, proxy, role, run_server,
    server::{check_takeover, help},
    server_flags::Settings,
    tree::Program,
    utl,
};

/// Flags of `kontiki ctl` that users often put before the subcommand. The server has none of these flags, so they
/// identify a command line meant for `ctl`.
const CLIENT_FLAGS: [&str; 7] = ["--endpoints", "--cacert", "--cert", "--key", "--user", "--write-out", "-w"];

/// Runs a command line that begins with the program's name, and returns the exit code.
pub fn main(args: &[String]) -> i32 {
    let is_etcd = args.first().is_some_and(|program| program.rsplit('/').next() == Some("etcd"));
    match role(args) {
        (Role::Server, rest) if check_takeover::is_asked(rest) => check_takeover::main(rest),
        (Role::Server, rest) if is_etcd => run_server(rest),
        (Role::Server, rest) => run_own(rest).unwrap_or_else(|| run_server(rest)),
        (Role::Ctl, rest) => ctl::main(rest),
        (Role::Bench, rest) => bench::main(rest),
        (Role::Utl, rest) => utl::main(rest),
        (Role::Proxy, rest) => proxy::main(rest),
    }
}

/// Runs one of Kontiki's own commands and returns the exit code. For a subcommand of `ctl` or `utl` typed without
/// the tool's name, prints an error with the correct command. Returns `None` if `line` is meant for the server.
fn run_own(line: &[String]) -> Option<i32> {
    let (command, rest) = line.split_first()?;
    Some(match command.as_str() {
        "help" => print_help(rest),
        "init" | "cert" => init::main(line),
        "version" => run_server(&[&["--version".to_owned()], rest].concat()),
        "completion" if rest.iter().any(|word| word == "--help" || word == "-h") => print_help(&[]),
        "completion" => fail::code(completion::print_script(all_commands(), rest)),
        _ => {
            let (tool, name) = tool_command(line)?;
            let text = format!("{name:?} is a command of {tool}: run `kontiki {tool} {name}`");
            fail::code(Err(Failure::error(text)))
        }
    })
}

/// Prints the help of the command that `topic` names, or else the server's help, which lists all commands. Returns the
/// exit code.
fn print_help(topic: &[String]) -> i32 {
    let mut args = vec!["kontiki".to_owned()];
    args.extend(tool_command(topic).map(|(tool, _)| tool.to_owned()));
    args.extend_from_slice(topic);
    args.push("--help".to_owned());
    let is_init = matches!(args[1].as_str(), "init" | "cert");
    if role(&args).0 == Role::Server && !is_init { run_server(&["--help".to_owned()]) } else { main(&args) }
}

/// Returns the tool (`ctl` or `utl`) that has the subcommand in `line`, and the full name of that subcommand. Prefers
/// `ctl` if both tools have it.
fn tool_command(line: &[String]) -> Option<(&'static str, String)> {
    let of_ctl = command_name(&ctl::tree::PROGRAM, line);
    match command_name(&utl::tree::PROGRAM, line) {
        // Prefer the longer match: for `archive list`, `ctl` matches only the first word.
        Some(name) if name.len() > of_ctl.as_ref().map_or(0, String::len) => Some(("utl", name)),
        _ => Some(("ctl", of_ctl?)),
    }
}

fn command_name<A>(program: &Program<A>, line: &[String]) -> Option<String> {
    let first = line.first()?.split('=').next()?;
    let found = program.find(line).ok()?;
    // A later word may be the value of a server's flag, as in `-data-dir backup`.
    let is_meant = found.path.get(1)?.name.starts_with(first) || CLIENT_FLAGS.contains(&first);
    is_meant.then(|| found.name())
}

/// Describes all commands and flags of `kontiki` as a clap `Command`, from which the completion scripts are generated.
fn all_commands() -> Command {
    let server_flags = || help::sections().flat_map(|(_, flags)| flags).map(argument);
    let own = |name: &'static str| Command::new(name).about(help::about(name));
    let check = Arg::new("check-takeover").long("check-takeover").help(help::about("--check-takeover"));
    Command::new("kontiki")
        .disable_help_subcommand(true)
        .args(server_flags())
        .arg(check.action(ArgAction::SetTrue))
        .subcommands(init::tree::PROGRAM.root.children.iter().map(described))
        .subcommands(proxy::tree::PROGRAM.root.children.iter().map(described))
        .subcommands([
            own("managed").args(server_flags()),
            described(ctl::tree::PROGRAM.root).name("ctl"),
            described(utl::tree::PROGRAM.root).name("utl"),
            bench::options::BenchOptions::command().name("bench"),
            own("completion").arg(Arg::new("shell").value_parser(["bash", "zsh", "fish", "powershell"])),
            own("version"),
            own("help"),
        ])
}

fn argument(flag: &Flag<Settings>) -> Arg {
    let argument = Arg::new(flag.name).long(flag.name).help(flag.help);
    match flag.value {
        Value::Choice(choices, _) => {
            argument.value_parser(PossibleValuesParser::new(choices.iter().copied()))
        }
        _ if flag.value.is_bool() => argument.action(ArgAction::SetTrue),
        _ => argument,
    }
}
