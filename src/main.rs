//! The one binary: server, proxies, `ctl`, `utl` and `bench`, by its first argument or by the name it was called with.

/// The allocator of the whole process, RocksDB included. The C library's takes twice the time, and keeps a third more.
#[cfg(all(feature = "jemalloc", not(any(madsim, fuzzing))))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Its options, which the variable `MALLOC_CONF` overrides: what stays free for a second goes back to the system, also
/// while the process is idle.
#[cfg(all(feature = "jemalloc", target_os = "linux", not(any(madsim, fuzzing))))]
#[allow(unsafe_code, reason = "jemalloc looks for a pointer to a C string under this name")]
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 68] =
    b"dirty_decay_ms:1000,background_thread:true,max_background_threads:1\0";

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
