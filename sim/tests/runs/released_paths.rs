//! Checks that the public paths which the simulator's library had at commit eeec38f still resolve. The file only
//! imports them, so the test passes if it compiles.
#![allow(deprecated, unused_imports)]

use sim::backend::{Brought as _, Change as _, OnBatch as _, SimBackend as _};
use sim::check::authz::{check as _, check_with as _};
use sim::check::compaction::{check as _, check_with as _};
use sim::check::kv::{Kv as _, Span as _, show as _, show_kv as _};
use sim::check::linear::{Owner as _, Timeline as _, check as _, timeline as _};
use sim::check::model::{Change as _, Model as _, Refused as _};
use sim::check::order::{By as _, Seen as _, revision_of as _};
use sim::check::request::{
    Validity as _, Writes as _, describe as _, txn_is_serializable as _, txn_wrote as _, validity as _,
};
use sim::check::watch::{check as _, check_with as _};
use sim::check::{
    authz as _, compaction as _, linear as _, model as _, order as _, request as _, watch as _,
};
use sim::cli::Command as _;
use sim::client::{CLIENTS as _, Client as _, Passwords as _, ROOT as _, asks_who as _};
use sim::clock::{SimClock as _, TRUE_RATE as _};
use sim::coverage::{Coverage as _, is_fault as _};
use sim::history::{Config as _, MarkFact as _};
use sim::host::{Host as _, Micros as _, Process as _, Work as _, with_token as _};
use sim::lock::{lock as _, unlock as _};
use sim::moments::Moments as _;
use sim::mood::clients as _;
use sim::net::{
    Address as _, Answering as _, Link as _, Net as _, OnMessage as _, Served as _, Shared as _,
    SimPeers as _, address_of as _, peer_url as _,
};
use sim::panics::caught as _;
use sim::plan::Knobs as _;
use sim::probe::{Event as _, Probe as _, Traced as _};
use sim::report::{EVENTS_MAX as _, Story as _, page as _};
use sim::rng::Rng as _;
use sim::rule::{in_plain_words as _, is_broken as _, of as _};
use sim::runtime::{Pace as _, SimEntropy as _, SimRuntime as _};
use sim::rush::{Rush as _, rush as _};
use sim::shrink::{Progress as _, Shrinker as _, ddmin as _, events as _, shrink as _};
use sim::storm::{Executor as _, Order as _, forward as _};
use sim::stream::{Reading as _, Wanted as _, keep_watching as _};
use sim::swarm::Swarm as _;
use sim::whole::{MadsimHost as _, run as _};
use sim::workload::{Shared as _, Worker as _, key as _};
use sim::world::{End as _, SimHandle as _, World as _, name as _};
use sim::zoo::{Catch as _, End as _, Patch as _, Row as _, Scratch as _, score as _};
use sim::{
    backend as _, cli as _, client as _, clock as _, coverage as _, host as _, leaks as _, lock as _,
    moments as _, mood as _, net as _, panics as _, probe as _, report as _, rng as _, rule as _,
    runtime as _, rush as _, sessions as _, shrink as _, storm as _, stream as _, swarm as _, workload as _,
    world as _, zoo as _,
};
