//! The one binary: server, proxies, `ctl`, `utl` and `bench`, by its first argument or by the name it was called with.

#[cfg(not(any(madsim, fuzzing)))]
fn main() {
    use kontiki::cli::{self, Role, server::check_takeover};

    let args: Vec<String> = std::env::args_os().map(cli::words::text).collect();
    std::process::exit(match cli::role(&args) {
        (Role::Server, rest) if check_takeover::is_asked(rest) => check_takeover::main(rest),
        (Role::Server, rest) => cli::run_server(rest),
        (Role::Ctl, rest) => cli::ctl::main(rest),
        (Role::Bench, rest) => cli::bench::main(rest),
        (Role::Utl, rest) => cli::utl::main(rest),
        (Role::Proxy, rest) => cli::proxy::main(rest),
    });
}

/// Under the simulator and the fuzzer there is no process to be: they call the library.
#[cfg(any(madsim, fuzzing))]
fn main() {}
