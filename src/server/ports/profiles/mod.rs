//! Serves profiles of this process under `/debug/pprof/`, as Go servers do, so that `go tool pprof` can read them
//! (`--enable-pprof`).
//!
//! ```text
//!   go tool pprof http://127.0.0.1:2379/debug/pprof/profile?seconds=10
//! ```
//!
//! `profile` shows where CPU time is spent, with function names and lines, and `threadcreate` lists the threads. Go's
//! other profiles describe the Go runtime, so a request for one of them gets a 501 that suggests an alternative.
//!
//! The profiler runs only while a profile request is in flight. It interrupts the running thread a hundred times per
//! second of CPU time. Its first run allocates about 70 MB of memory, which the process retains.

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

use crate::server::net::responses::{TEXT, go_error, response_with};

/// The URL path prefix under which the profiles are served.
pub(crate) const PATH: &str = "/debug/pprof/";

/// The supported profiles as (name, description), for the index page at `/debug/pprof/`.
const PROFILES: [(&str, &str); 3] = [
    ("profile", "CPU profile; ?seconds= sets its duration, 30 by default"),
    ("threadcreate", "the threads of this process, by name"),
    ("cmdline", "the command line of this process"),
];

/// The Go profiles that Kontiki does not support, each as (name, error text that suggests an alternative).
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

/// Handles a request for the profile `name`, which is the part of the URL path after [`PATH`]. An empty name gets the
/// index page.
#[cfg_attr(any(madsim, not(feature = "profiling")), allow(unused_variables))]
pub(crate) async fn serve(name: &str, query: Option<&str>) -> Response<Body> {
    match name {
        "" => response_with(StatusCode::OK, "text/html; charset=utf-8", index_page()),
        #[cfg(all(feature = "profiling", not(madsim)))]
        "profile" => sampling::serve_cpu_profile(query).await,
        #[cfg(all(feature = "profiling", not(madsim)))]
        "threadcreate" => sampling::serve_thread_profile(),
        #[cfg(any(madsim, not(feature = "profiling")))]
        "profile" | "threadcreate" => {
            error_response(StatusCode::NOT_IMPLEMENTED, "this build lacks the Cargo feature \"profiling\"")
        }
        "cmdline" => response_with(StatusCode::OK, TEXT, command_line().join("\0")),
        // The profiles already contain function names, so there are no symbols to look up.
        "symbol" => response_with(StatusCode::OK, TEXT, "num_symbols: 0\n"),
        _ => match MISSING.iter().find(|(missing, _)| *missing == name) {
            Some((_, instead)) => error_response(StatusCode::NOT_IMPLEMENTED, instead),
            None => error_response(StatusCode::NOT_FOUND, "Unknown profile"),
        },
    }
}

/// Returns the command-line arguments of this process, including the program name.
pub(super) fn command_line() -> Vec<String> {
    std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect()
}

/// Builds an error response with the header that makes `go tool pprof` show `text` to the user.
fn error_response(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = go_error(status, text);
    response.headers_mut().insert(HeaderName::from_static("x-go-pprof"), HeaderValue::from_static("1"));
    response
}

fn index_page() -> String {
    let mut rows = String::new();
    for (name, help) in PROFILES {
        rows.push_str(&format!("<li><a href=\"{name}\">{name}</a>: {help}</li>\n"));
    }
    format!(
        "<html>\n<head><title>{PATH}</title></head>\n<body>\n<p>Profiles for <code>go tool pprof</code>:</p>\n\
         <ul>\n{rows}</ul>\n</body>\n</html>\n"
    )
}
