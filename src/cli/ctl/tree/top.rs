//! Declares the flags and help text of `ctl top`, which shows a cluster's sizes, load and slow requests, for the
//! command tree in the parent module.

use super::{Action, Command, leaf};
use crate::cli::gnu_flags::{Flag, Kind};

const FLAGS: &[Flag] = &[
    Flag::new("interval", Kind::Duration, "2s", "time between updates of the live view"),
    Flag::switch("once", "print the figures once as text, also in a terminal"),
    Flag::new("limit", Kind::Int, "10", "maximum number of rows in each table of that text; 0 for no limit"),
];

pub(super) const TOP: Command = Command {
    more: "In a terminal the view is live; press ? for its keys, and q to quit.\n\
           With --once, with -w json or without a terminal, the figures are printed once.\n\
           A prefix narrows the sizes to the keys that begin with it.\n\
           Needs an endpoint that runs Kontiki, and the role root while authentication is on.",
    ..leaf(
        "top",
        "[options] [prefix]",
        "Shows what fills the store, who sends the load, and which requests are slow",
        FLAGS,
        Action::Top,
    )
};
