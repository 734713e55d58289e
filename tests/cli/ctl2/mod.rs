//! Tests of `kontiki ctl` for the v2 API (`ETCDCTL_API=2`) and of its `copy-v2` command, run as processes against real
//! members and mock endpoints.

mod copy;
mod recorded;
mod transport;

use support::process::Program;

/// Returns a `kontiki ctl` command for the v2 API, with timeouts long enough for a busy machine. Later flags override
/// the timeouts.
fn ctl2(endpoints: &str) -> Program {
    let ctl = Program::kontiki().env("ETCDCTL_API", "2").line("ctl --timeout=60s --total-timeout=60s");
    ctl.args(["--endpoints", endpoints])
}
