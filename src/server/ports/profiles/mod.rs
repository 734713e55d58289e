//! Profiles of this process under `/debug/pprof/`, as Go's servers have them, for `go tool pprof` (`--enable-pprof`).
//!
//! ```text
//!   go tool pprof http://127.0.0.1:2379/debug/pprof/profile?seconds=10
//! ```
//!
//! `profile` says where CPU time goes, with names and lines; `threadcreate` says which threads there are. The other
//! profiles of Go describe its own runtime. A request for one gets 501, and what to look at instead.
//!
//! The profiler interrupts whichever thread uses the CPU, a hundred times for each second of CPU time, and only while
//! a request waits. Its first run takes some 70 MB of memory, which the process keeps.

#[cfg(all(feature = "profiling", not(madsim)))]
mod format;
#[cfg(all(feature = "profiling", not(madsim)))]
mod messages;
#[cfg(all(feature = "profiling", not(madsim)))]
mod sampling;

use axum::body::Body;
use hyper::{
    Response, StatusCode,
    header::{HeaderName, HeaderValue},
};

use crate::server::net::answers::{TEXT, answer, go_error};

/// Where the profiles are.
pub(crate) const PATH: &str = "/debug/pprof/";

/// What each profile shows, for the page that lists them.
const PROFILES: [(&str, &str); 3] = [
    ("profile", "CPU profile; ?seconds= sets its duration, 30 by default"),
    ("threadcreate", "the threads of this process, by name"),
    ("cmdline", "the command line of this process"),
];

/// Go's other profiles, and what there is in their place.
const MISSING: [(&str, &str); 6] = [
    (
        "heap",
        "the allocator keeps no profile; process_resident_memory_bytes of /metrics says how much is used",
    ),
    (
        "allocs",
        "the allocator keeps no profile; process_resident_memory_bytes of /metrics says how much is used",
    ),
    ("goroutine", "there are no goroutines here; threadcreate lists the threads"),
    ("block", "waits are not sampled; --enable-distributed-tracing shows where requests wait"),
    ("mutex", "locks are not sampled; --enable-distributed-tracing shows where requests wait"),
    ("trace", "there is no trace of Go's runtime; --enable-distributed-tracing shows the stages of requests"),
];

/// Answers a request below [`PATH`].
#[cfg_attr(any(madsim, not(feature = "profiling")), allow(unused_variables))]
pub(crate) async fn serve(name: &str, query: Option<&str>) -> Response<Body> {
    match name {
        "" => answer(StatusCode::OK, "text/html; charset=utf-8", page()),
        #[cfg(all(feature = "profiling", not(madsim)))]
        "profile" => sampling::cpu(query).await,
        #[cfg(all(feature = "profiling", not(madsim)))]
        "threadcreate" => sampling::threads(),
        #[cfg(any(madsim, not(feature = "profiling")))]
        "profile" | "threadcreate" => {
            refuse(StatusCode::NOT_IMPLEMENTED, "this build lacks the Cargo feature \"profiling\"")
        }
        "cmdline" => answer(StatusCode::OK, TEXT, command_line().join("\0")),
        // Profiles carry the names of their functions, so there is nothing to look up.
        "symbol" => answer(StatusCode::OK, TEXT, "num_symbols: 0\n"),
        _ => match MISSING.iter().find(|(missing, _)| *missing == name) {
            Some((_, instead)) => refuse(StatusCode::NOT_IMPLEMENTED, instead),
            None => refuse(StatusCode::NOT_FOUND, "Unknown profile"),
        },
    }
}

/// What this process was started with.
pub(super) fn command_line() -> Vec<String> {
    std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect()
}

/// An error whose text `go tool pprof` shows.
fn refuse(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = go_error(status, text);
    response.headers_mut().insert(HeaderName::from_static("x-go-pprof"), HeaderValue::from_static("1"));
    response
}

fn page() -> String {
    let row = |(name, help): &(&str, &str)| format!("<li><a href=\"{name}\">{name}</a>: {help}</li>\n");
    let rows: String = PROFILES.iter().map(row).collect();
    format!(
        "<html>\n<head><title>{PATH}</title></head>\n<body>\n<p>Profiles for <code>go tool pprof</code>:</p>\n\
         <ul>\n{rows}</ul>\n</body>\n</html>\n"
    )
}
