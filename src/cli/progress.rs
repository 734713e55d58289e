//! Shows the progress of a long command on standard error: as a bar on a terminal, and otherwise as a line every few
//! seconds.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

use crate::server::progress::{LINE_PERIOD, Meter, Sample, Show};

const BAR_PERIOD: Duration = Duration::from_millis(200);

/// The minimum size in bytes of a step for which progress lines are printed. Smaller steps print none, so that the
/// output for a small store does not depend on the machine's load.
const LINE_BYTES_MIN: u64 = 4 << 20;

/// Returns a progress meter for work measured in bytes. It draws a bar on a terminal, and otherwise prints periodic
/// lines for large steps.
pub fn meter() -> Meter {
    meter_with(|samples| {
        for sample in samples.filter(is_large) {
            diag!("{sample}");
        }
    })
}

/// Returns a progress meter that draws a bar if standard error is a terminal, and otherwise reports through the
/// function `lines`.
pub fn meter_with(lines: Show) -> Meter {
    if ProgressDrawTarget::stderr().is_hidden() {
        Meter::new(LINE_PERIOD, lines)
    } else {
        Meter::new(BAR_PERIOD, bar)
    }
}

pub fn is_large(sample: &Sample) -> bool {
    sample.total >= LINE_BYTES_MIN
}

fn bar(samples: &mut dyn Iterator<Item = Sample>) {
    let style = ProgressStyle::with_template("{bar:30} {msg}").expect("invalid progress bar template");
    let bar = ProgressBar::new(100).with_style(style).with_finish(ProgressFinish::AndClear);
    for sample in samples {
        bar.set_position(sample.percent().unwrap_or(0));
        bar.set_message(sample.to_string());
    }
}
