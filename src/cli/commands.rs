//! The entry point of the binary: dispatches a command line to the server or to one of the tools. It also implements
//! Kontiki's own commands `help`, `version` and `completion`, and dispatches `init` and `cert`. If the binary is
//! invoked as `etcd`, these words are errors, as they are for etcd.

use clap::{Arg, ArgAction, Command, CommandFactory as _, builder::PossibleValuesParser};

use super::{
    Role, bench,
    completion::{self, to_clap_command},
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
        (Role::Server, rest) if check_takeover::is_requested(rest) => check_takeover::main(rest),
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
    let exit_code = match command.as_str() {
        "help" => print_help(rest),
        "init" | "cert" => init::main(line),
        "version" => run_server(&[&["--version".to_owned()], rest].concat()),
        "completion" if rest.iter().any(|word| word == "--help" || word == "-h") => print_help(&[]),
        "completion" => fail::exit_code(completion::print_script(all_commands(), rest)),
        _ => {
            let ToolCommand { tool, name } = tool_command(line)?;
            let text = format!("{name:?} is a command of {tool}: run `kontiki {tool} {name}`");
            fail::exit_code(Err(Failure::error(text)))
        }
    };
    Some(exit_code)
}

/// Prints the help of the command that `topic` names, or else the server's help, which lists all commands. Returns the
/// exit code.
fn print_help(topic: &[String]) -> i32 {
    let mut args = vec!["kontiki".to_owned()];
    if let Some(ToolCommand { tool, .. }) = tool_command(topic) {
        args.push(tool.to_owned());
    }
    args.extend_from_slice(topic);
    args.push("--help".to_owned());

    let is_init = matches!(args[1].as_str(), "init" | "cert");
    let (topic_role, _) = role(&args);
    if topic_role == Role::Server && !is_init {
        return run_server(&["--help".to_owned()]);
    }
    main(&args)
}

/// A subcommand of `ctl` or `utl`.
struct ToolCommand {
    /// `ctl` or `utl`.
    tool: &'static str,
    /// The full name of the subcommand, such as `member add`.
    name: String,
}

/// Returns the subcommand of `ctl` or `utl` that `line` names. Prefers `ctl` if both tools have it.
fn tool_command(line: &[String]) -> Option<ToolCommand> {
    let ctl_name = command_name(&ctl::tree::PROGRAM, line);
    let ctl_name_length = ctl_name.as_ref().map_or(0, String::len);
    // Prefer the tool that matches more of the line, and so returns the longer name. For `archive list`, `ctl` matches
    // only `archive`.
    if let Some(name) = command_name(&utl::tree::PROGRAM, line)
        && name.len() > ctl_name_length
    {
        return Some(ToolCommand { tool: "utl", name });
    }
    Some(ToolCommand { tool: "ctl", name: ctl_name? })
}

/// Returns the full name of the subcommand of `program` that `line` selects. Returns `None` unless `line` begins with
/// that subcommand or with one of [`CLIENT_FLAGS`].
fn command_name<A>(program: &Program<A>, line: &[String]) -> Option<String> {
    let first = line.first()?.split('=').next()?;
    let found = program.find(line).ok()?;
    // The first word must be the command: a later one may be the value of a server's flag, as in `-data-dir backup`.
    // Commands may be abbreviated, so a prefix of the name is enough.
    let begins_with_command = found.path.get(1)?.name.starts_with(first);
    if begins_with_command || CLIENT_FLAGS.contains(&first) { Some(found.name()) } else { None }
}

/// Describes all commands and flags of `kontiki` as a clap `Command`, from which the completion scripts are generated.
fn all_commands() -> Command {
    let check = Arg::new("check-takeover").long("check-takeover").help(help::about("--check-takeover"));
    Command::new("kontiki")
        .disable_help_subcommand(true)
        .args(server_flags())
        .arg(check.action(ArgAction::SetTrue))
        .subcommands(init::tree::PROGRAM.root.children.iter().map(to_clap_command))
        .subcommands(proxy::tree::PROGRAM.root.children.iter().map(to_clap_command))
        .subcommands([
            own_command("managed").args(server_flags()),
            to_clap_command(ctl::tree::PROGRAM.root).name("ctl"),
            to_clap_command(utl::tree::PROGRAM.root).name("utl"),
            bench::options::BenchOptions::command().name("bench"),
            own_command("completion").arg(Arg::new("shell").value_parser([
                "bash",
                "zsh",
                "fish",
                "powershell",
            ])),
            own_command("version"),
            own_command("help"),
        ])
}

/// Describes one of Kontiki's own commands, with its line from the help.
fn own_command(name: &'static str) -> Command {
    Command::new(name).about(help::about(name))
}

/// Describes the server's flags that have an effect.
fn server_flags() -> impl Iterator<Item = Arg> {
    help::sections().flat_map(|(_, flags)| flags).map(to_clap_arg)
}

fn to_clap_arg(flag: &Flag<Settings>) -> Arg {
    let argument = Arg::new(flag.name).long(flag.name).help(flag.help);
    match flag.value {
        Value::Choice(choices, _) => {
            argument.value_parser(PossibleValuesParser::new(choices.iter().copied()))
        }
        _ if flag.value.is_bool() => argument.action(ArgAction::SetTrue),
        _ => argument,
    }
}
