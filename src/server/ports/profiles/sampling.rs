//! Collects the two profiles that `/debug/pprof/` serves: a CPU profile, sampled with the `pprof` crate, and the list
//! of threads, read from `/proc`.

use std::{
    fs,
    time::{Duration, UNIX_EPOCH},
};

use axum::body::Body;
use hyper::{
    HeaderMap, Response, StatusCode,
    header::{self, HeaderValue},
};
use pprof::{ProfilerGuard, ProfilerGuardBuilder, Symbol};

use super::{
    error_response,
    format::{Frame, Profile},
};
use crate::server::{net::responses::response_with, ports::query::query_values};

/// The number of stack samples per second of CPU time. Go's profiler uses the same rate.
const SAMPLES_PER_SECOND: i32 = 100;

/// The default duration of a CPU profile in seconds, as in Go. The query parameter `seconds` overrides it.
const SECONDS: u64 = 30;

/// Profiles the CPU for the number of seconds given in `query`, and responds with the profile. Profiling stops early if
/// the client disconnects.
pub(super) async fn serve_cpu_profile(query: Option<&str>) -> Response<Body> {
    // The profiler's signal handler must not interrupt the unwinder, which it uses itself.
    let profiler =
        ProfilerGuardBuilder::default().frequency(SAMPLES_PER_SECOND).blocklist(&["libgcc", "vdso"]);
    // The profiler's first start loads symbol names, which is slow.
    let Ok(Ok(profiler)) = tokio::task::spawn_blocking(|| profiler.build()).await else {
        // A process has only one profiling timer.
        let text = "Could not enable CPU profiling: cpu profiling already in use";
        return error_response(StatusCode::INTERNAL_SERVER_ERROR, text);
    };
    tokio::time::sleep(Duration::from_secs(requested_seconds(query))).await;
    // Resolving the symbols takes seconds of CPU time.
    match tokio::task::spawn_blocking(move || collect_samples(&profiler)).await {
        Ok(Some(profile)) => profile_response("profile", &profile),
        Ok(None) | Err(_) => {
            error_response(StatusCode::INTERNAL_SERVER_ERROR, "failed to read the CPU samples")
        }
    }
}

fn collect_samples(profiler: &ProfilerGuard<'_>) -> Option<Profile> {
    let report = profiler.report().build().ok();
    // The symbol cache uses a lot of memory.
    backtrace::clear_symbol_cache();
    let report = report?;
    let period = 1_000_000_000 / i64::from(SAMPLES_PER_SECOND);
    let mut profile = Profile::new(&[("samples", "count"), ("cpu", "nanoseconds")]);
    let start = report.timing.start_time.duration_since(UNIX_EPOCH).unwrap_or_default();
    profile.set_timing(start, report.timing.duration, period);
    for (stack, count) in &report.data {
        let count = *count as i64;
        let frames = stack.frames.iter().map(|symbols| to_frame(symbols)).skip_while(is_profiler);
        profile.add(frames, &[count, count * period], Some(("thread", &stack.thread_name)));
    }
    Some(profile)
}

fn to_frame(symbols: &[Symbol]) -> Frame {
    symbols
        .iter()
        .map(|symbol| (symbol.name(), symbol.filename().into_owned(), i64::from(symbol.lineno())))
        .collect()
}

/// Returns whether a stack frame belongs to the profiler itself. Such frames top each stack, because the profiler is
/// running when it takes a sample.
fn is_profiler(frame: &Frame) -> bool {
    frame.iter().all(|(_, file, _)| ["/pprof-", "/backtrace-"].iter().any(|crates| file.contains(crates)))
}

/// Responds with the `threadcreate` profile, which shows each thread of this process as a one-frame stack named after
/// the thread.
pub(super) fn serve_thread_profile() -> Response<Body> {
    let mut profile = Profile::new(&[("threadcreate", "count")]);
    if let Ok(tasks) = fs::read_dir("/proc/self/task") {
        for task in tasks.filter_map(Result::ok) {
            let Ok(name) = fs::read_to_string(task.path().join("comm")) else { continue };
            let frame = vec![(name.trim_end().to_owned(), String::new(), 0)];
            profile.add([frame], &[1], None);
        }
    }
    profile_response("threadcreate", &profile)
}

fn profile_response(name: &str, profile: &Profile) -> Response<Body> {
    let mut response = response_with(StatusCode::OK, "application/octet-stream", profile.compressed());
    let name =
        HeaderValue::from_str(&format!("attachment; filename=\"{name}\"")).expect("invalid profile name");
    response.headers_mut().extend(HeaderMap::from_iter([
        (header::CONTENT_DISPOSITION, name),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
    ]));
    response
}

fn requested_seconds(query: Option<&str>) -> u64 {
    let given = query_values(query, "seconds").first().and_then(|seconds| seconds.parse().ok());
    given.filter(|seconds| *seconds > 0).unwrap_or(SECONDS)
}
