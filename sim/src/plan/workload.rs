//! Draws the client workload of a plan: first a profile (how many keys, which kinds of requests), and from that the
//! steps of each client. The generators in `swarm` call this, and `clients::worker` performs the steps.

use super::{
    Action, AuthStep, ClusterSettings, CompareStep, OpStep, PutStep, RangeStep, Rev, SessionsStep, Span,
    Step, StreamStep, TurnStep, TxnStep, WatchStep,
};
use crate::base::{
    rng::Rng,
    units::{Address, Micros},
};

const MS: Micros = 1_000;
const SECOND: Micros = 1_000_000;

/// The maximum number of keys that the clients of a tiny or dense scenario share.
const CROWDED_KEYS_MAX: u8 = 3;

/// The parameters from which the steps of a run's clients are drawn, such as the number of keys and the mix of
/// requests.
#[derive(Clone)]
struct Profile {
    keys: u8,
    /// The number of keys, counted from the first, on which non-root users get fixed permissions. If 0, their
    /// permissions are drawn at random instead.
    own_keys: u8,
    /// Whether every key range in a request covers just one key.
    single: bool,
    leases: u8,
    /// The numbers of the kinds of steps that `action` draws from. A kind is repeated in proportion to its weight.
    kinds: Vec<u8>,
    values: u64,
    serializable: u32,
    nested: bool,
    scale: Scale,
}

/// The size of a workload: how many locks, users and watch ids it has, and how long its leases and other activities
/// last.
#[derive(Clone, Copy)]
struct Scale {
    /// The maximum TTL of a lease, in seconds.
    ttl: u64,
    /// The maximum distance between a revision in a request and the newest revision that the client has seen.
    revisions: u64,
    /// The number of distinct lock names, and also of election names.
    names: u64,
    /// The number of users other than root, and also of roles other than root.
    users: u64,
    watch_ids: u64,
    /// The chance in a million that a put attaches its key to a lease.
    lease_chance: u32,
    /// The divisor of all drawn durations, such as how long a lock is held. It is above 1 in short runs.
    speedup: Micros,
}

impl Scale {
    const LARGE: Self =
        Self { ttl: 12, revisions: 200, names: 2, users: 3, watch_ids: 6, lease_chance: 250_000, speedup: 1 };

    fn span(self, rng: &Rng, low: Micros, high: Micros) -> Micros {
        rng.log_between((low / self.speedup).max(MS), high / self.speedup)
    }

    fn ttl(self, rng: &Rng) -> i64 {
        rng.log_between(1, self.ttl) as i64
    }
}

/// The part of the API on which all clients of a tiny or dense scenario concentrate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Keys,
    History,
    Watches,
    Leases,
    Turns,
    Auth,
    /// Users, leases, watches and compactions together, all on the same keys. Only dense scenarios use this.
    Shared,
}

impl Feature {
    pub const ALL: [Self; 6] =
        [Self::Keys, Self::History, Self::Watches, Self::Leases, Self::Turns, Self::Auth];

    /// Returns the kinds of steps that exercise this feature, as the numbers that [`action`] matches on, repeated by
    /// weight.
    const fn step_kinds(self) -> &'static [u8] {
        match self {
            Self::Keys => &[0, 0, 2, 2, 4, 5, 5, 19],
            Self::History => &[0, 0, 2, 2, 4, 5, 7, 16, 19],
            Self::Watches => &[0, 0, 0, 4, 4, 5, 5, 7, 13, 19],
            Self::Leases => &[0, 0, 2, 4, 5, 8, 8, 9, 10, 10, 11, 12, 18, 19],
            Self::Turns => &[15, 17, 17, 17, 17, 19],
            Self::Auth => &[0, 0, 2, 4, 5, 8, 9, 10, 11, 13, 17, 19, 20, 20, 20, 21],
            Self::Shared => &[0, 0, 0, 2, 2, 4, 5, 7, 8, 9, 11, 13, 13, 19, 20, 20, 21],
        }
    }
}

/// Draws the steps of each client of a short scenario, in which all clients use `feature` on the same few keys.
/// Together they take between about a sixth of `steps_max` and `steps_max` steps. With authentication, an administrator
/// is added as the last client.
pub(crate) fn contending_clients(
    rng: &Rng,
    knobs: &ClusterSettings,
    calm_from: Micros,
    feature: Feature,
    steps_max: u64,
) -> Vec<Vec<Step>> {
    let profile = contending_profile(rng, knobs, feature);
    let client_count = rng.between(2, 6);
    let steps_per_client = rng.log_between(steps_max / 6, steps_max) / client_count;
    // Clients begin when a leader is likely to exist, and work in bursts: a pause, then several steps in quick
    // succession.
    let begin = knobs.first_leader_by();
    let burst = rng.between(1, 8);
    let pause = calm_from.saturating_sub(begin) / steps_per_client.max(1);

    let mut clients = Vec::new();
    for _ in 0..client_count {
        // The user is drawn even without authentication. Skipping that draw would change the plan of each such seed.
        let drawn_user = draw_user(rng, profile.scale);
        let user = if knobs.auth { drawn_user } else { None };
        let has_fixed_permissions = profile.own_keys > 0 && user.is_some_and(|user| user > 0);

        let mut steps = vec![Step { wait: rng.below(begin), action: Action::Become { user } }];
        for _ in 0..steps_per_client {
            let wait = if rng.below(burst) == 0 { rng.below(2 * burst * pause) } else { rng.below(MS) };
            let action = if has_fixed_permissions && rng.chance(600_000) {
                permitted_action(rng, knobs, &profile, 400_000)
            } else {
                action(rng, knobs, &profile)
            };
            steps.push(Step { wait, action });
        }
        clients.push(steps);
    }
    if knobs.auth {
        clients.push(draw_admin_steps(rng, &profile, calm_from));
    }
    clients
}

/// Draws the profile for [`contending_clients`].
fn contending_profile(rng: &Rng, knobs: &ClusterSettings, feature: Feature) -> Profile {
    let leased = if feature == Feature::Leases { 700_000 } else { *rng.pick(&[0, 0, 250_000]) };
    let scale = Scale {
        ttl: rng.between(1, 2),
        revisions: rng.log_between(2, 12),
        names: rng.between(1, 2),
        users: rng.between(1, 2),
        watch_ids: 2,
        lease_chance: if feature.step_kinds().contains(&8) { leased } else { 0 },
        speedup: *rng.pick(&[8, 24]),
    };
    let keys = rng.between(2, CROWDED_KEYS_MAX.into()) as u8;
    let fixes_permissions = knobs.auth && rng.chance(600_000);
    // Users with fixed permissions need three roles: read, write, and both.
    let scale = Scale { users: if fixes_permissions { 3 } else { scale.users }, ..scale };
    Profile {
        keys,
        own_keys: if fixes_permissions { keys - 1 } else { 0 },
        single: false,
        leases: rng.between(1, 2) as u8,
        kinds: feature
            .step_kinds()
            .iter()
            .flat_map(|kind| std::iter::repeat_n(*kind, rng.log_between(1, 6) as usize))
            .collect(),
        values: *rng.pick(&[16, 16, 2_000]),
        serializable: rng.below(500_000) as u32,
        nested: rng.chance(300_000),
        scale,
    }
}

/// Returns the steps of a client that stays at `member` and has a separate watch on each key. It watches from `begin`
/// on, through a fault phase of length `busy` and one more second. It requests progress notifications, so the oracle
/// knows how far even an idle watch has come.
pub(crate) fn observer_steps(member: Address, begin: Micros, busy: Micros) -> Vec<Step> {
    let watches = (0..=CROWDED_KEYS_MAX)
        .map(|key| WatchStep {
            wait: 0,
            span: Span::Key(key),
            rev: Rev::Now,
            prev_kv: false,
            progress: false,
            fragment: false,
            filters: Vec::new(),
            id: 0,
            cancel: None,
            again: true,
        })
        .collect();
    let stream = StreamStep { watches, span_micros: Some(busy + SECOND), slow: 0, ask_progress: busy / 8 };
    vec![
        Step { wait: 0, action: Action::Move { to: member } },
        Step { wait: begin, action: Action::Watch(stream) },
    ]
}

/// Draws the steps of each client of a full-size plan: up to about `steps_max` in total, spread over the time until
/// `calm_from`. With authentication, an administrator is added as the last client.
pub fn clients(rng: &Rng, knobs: &ClusterSettings, calm_from: Micros, steps_max: u64) -> Vec<Vec<Step>> {
    let client_count = rng.log_between(1, 12);
    let mut kinds = Vec::new();
    for kind in 0..STEP_KINDS {
        let weight = if rng.chance(700_000) { rng.log_between(1, 16) } else { 0 };
        kinds.extend(std::iter::repeat_n(kind, weight as usize));
    }
    if rng.chance(350_000) {
        let theme = rng.pick(&THEMES);
        for _ in 0..rng.log_between(1, 24) {
            kinds.extend_from_slice(theme);
        }
    }
    let keys = rng.log_between(1, 24) as u8;
    let fixes_permissions = knobs.auth && keys > 1 && rng.chance(500_000);
    let profile = Profile {
        keys,
        own_keys: if fixes_permissions { (keys / 2).min(OWN_KEYS_MAX) } else { 0 },
        single: false,
        leases: rng.log_between(1, 4) as u8,
        kinds: if kinds.is_empty() { vec![0, 1] } else { kinds },
        values: *rng.pick(&[64, 64, 64, 64, 2_000, 2_000, 2_000, 40_000]),
        serializable: rng.below(500_000) as u32,
        nested: rng.chance(500_000),
        scale: Scale::LARGE,
    };

    let total = rng.log_between(steps_max / 8, steps_max);
    let steps_per_client = (total / client_count).max(1);
    // The steps are spread over the fault phase, whatever their number.
    let pause = (calm_from / steps_per_client).max(MS);
    let mut clients = Vec::new();
    for _ in 0..client_count {
        let mut steps = vec![];
        let user = if knobs.auth { draw_user(rng, profile.scale) } else { None };
        if knobs.auth {
            steps.push(Step { wait: 0, action: Action::Become { user } });
        }
        let has_fixed_permissions = profile.own_keys > 0 && user.is_some_and(|user| user > 0);
        for _ in 0..steps_per_client {
            let wait = rng.below(pause * 2);
            let action = if has_fixed_permissions {
                permitted_action(rng, knobs, &profile, 100_000)
            } else {
                action(rng, knobs, &profile)
            };
            steps.push(Step { wait, action });
        }
        clients.push(steps);
    }
    if knobs.auth {
        clients.push(draw_admin_steps(rng, &profile, calm_from));
    }
    clients
}

/// Draws the steps of the administrator: a client that acts as root, creates the users and roles, enables
/// authentication, and then keeps changing them.
fn draw_admin_steps(rng: &Rng, profile: &Profile, calm_from: Micros) -> Vec<Step> {
    let begin = Step { wait: rng.below(calm_from / 2), action: Action::Become { user: Some(0) } };
    let mut steps = vec![begin];
    for request in draw_user_setup(rng, profile) {
        steps.push(Step { wait: rng.below(20 * MS), action: Action::Auth(request) });
    }

    // Users with fixed permissions mostly stay within them, so those permissions should seldom change.
    let changes = if profile.own_keys > 0 { rng.log_between(1, 8) } else { rng.log_between(4, 120) };
    let pause = (calm_from / changes).max(MS);
    for _ in 0..changes {
        steps.push(Step { wait: rng.below(pause * 2), action: Action::Auth(auth(rng, profile)) });
    }
    steps
}

/// The maximum nesting depth of a generated transaction. It is deliberately more than a member accepts.
const NESTED_MAX: u64 = 140;

const STEP_KINDS: u8 = 20;

/// Groups of step kinds, of which a run may emphasize one: leases, compaction of created and deleted keys, watches with
/// compaction, and locks and elections.
const THEMES: [&[u8]; 4] = [&[8, 10, 11, 18, 18], &[0, 0, 4, 7, 16], &[0, 7, 13, 14], &[15, 17, 18]];

fn action(rng: &Rng, knobs: &ClusterSettings, profile: &Profile) -> Action {
    if knobs.auth && rng.chance(30_000) {
        if rng.chance(500_000) {
            return Action::Become { user: draw_user(rng, profile.scale) };
        }
        return Action::Auth(auth(rng, profile));
    }

    let lease = rng.below(profile.leases.into()) as u8;
    match *rng.pick(&profile.kinds) {
        0 | 1 => Action::Put(put(rng, profile)),
        2 | 3 => Action::Range(range(rng, profile, true)),
        4 => Action::Delete { span: span(rng, profile), prev_kv: rng.chance(400_000) },
        5 | 6 if rng.chance(10_000) => Action::Nest {
            key: rng.below(profile.keys.into()) as u8,
            depth: rng.log_between(2, NESTED_MAX) as u8,
        },
        5 | 6 => Action::Txn(txn(rng, profile, 0)),
        7 => Action::Compact {
            rev: revision(rng, profile, 30_000),
            physical: rng.chance(300_000),
            hash: rng.chance(300_000),
        },
        8 => Action::Grant { lease, ttl: profile.scale.ttl(rng) },
        9 => Action::Revoke { lease },
        10 if rng.chance(400_000) => {
            let leases = (0..rng.between(2, 6)).map(|_| rng.below(profile.leases.into()) as u8);
            Action::KeepAlives { leases: leases.collect() }
        }
        10 => Action::KeepAlive { lease },
        11 => Action::TimeToLive { lease, keys: rng.chance(700_000) },
        12 => Action::Leases,
        13 | 14 => Action::Watch(stream(rng, profile)),
        15 => Action::Lock {
            name: rng.below(profile.scale.names) as u8,
            ttl: profile.scale.ttl(rng),
            hold: profile.scale.span(rng, MS, 3 * SECOND),
        },
        16 => match rng.below(6) {
            0 => Action::Defragment,
            1 => Action::Status,
            2 => Action::HashKv { rev: revision(rng, profile, 300_000) },
            _ => Action::HashAll { rev: Rev::Back(rng.log_between(1, 10) as i64 - 1) },
        },
        17 => match rng.below(5) {
            0 => Action::Leader { name: rng.below(profile.scale.names) as u8 },
            _ => Action::Turn(draw_turn(rng, profile)),
        },
        18 => Action::Sessions(sessions(rng, profile)),
        20 => Action::Auth(auth(rng, profile)),
        21 => Action::Become { user: draw_user(rng, profile.scale) },
        _ => Action::Move { to: rng.between(1, knobs.members.into()) as Address },
    }
}

/// The maximum number of keys on which non-root users get fixed permissions (`Profile::own`).
const OWN_KEYS_MAX: u8 = 6;

/// Draws an action that uses only the keys on which non-root users have permissions. With `forbidden_chance` in a
/// million, it draws a transaction that contains one forbidden operation instead.
fn permitted_action(rng: &Rng, knobs: &ClusterSettings, profile: &Profile, forbidden_chance: u32) -> Action {
    let own = Profile { keys: profile.own_keys, single: true, ..profile.clone() };
    if !rng.chance(forbidden_chance) {
        return action(rng, knobs, &own);
    }
    let key = rng.between(profile.own_keys.into(), u64::from(profile.keys) - 1) as u8;
    // A key outside the user's permissions, or the previous value of a permitted key, which a write-only user may not
    // read.
    let forbidden = match rng.below(5) {
        0 => OpStep::Put(PutStep { key, ..put(rng, profile) }),
        1 => OpStep::Range(RangeStep { span: Span::Key(key), rev: Rev::Now, ..range(rng, &own, false) }),
        2 => OpStep::Delete { span: Span::Key(key), prev_kv: rng.chance(400_000) },
        3 => OpStep::Put(PutStep { prev_kv: true, ..put(rng, &own) }),
        _ => OpStep::Delete { span: span(rng, &own), prev_kv: true },
    };
    // For a read-only or write-only user, a random transaction is usually forbidden anyway, so half of them start
    // empty.
    let mut around = if rng.chance(500_000) { txn(rng, &own, 2) } else { TxnStep::default() };
    let branch = if rng.chance(500_000) { &mut around.success } else { &mut around.failure };
    if rng.chance(500_000) {
        branch.push(OpStep::Txn(TxnStep { success: vec![forbidden], ..TxnStep::default() }));
    } else {
        branch.push(forbidden);
    }
    Action::Txn(around)
}

fn span(rng: &Rng, profile: &Profile) -> Span {
    let draw_key = || rng.below(profile.keys.into()) as u8;
    if profile.single {
        return Span::Key(draw_key());
    }
    match rng.below(10) {
        0..6 => Span::Key(draw_key()),
        6 | 7 => {
            let one = draw_key();
            let other = draw_key();
            Span::Between(one.min(other), one.max(other).saturating_add(1))
        }
        8 => Span::From(draw_key()),
        _ => Span::All,
    }
}

/// Draws a revision for a request. With a chance of `ahead` in a million it is a future revision; otherwise it is a
/// recent one, or occasionally revision 1.
fn revision(rng: &Rng, profile: &Profile, ahead: u32) -> Rev {
    if rng.chance(ahead) {
        return Rev::Ahead(rng.log_between(1, profile.scale.revisions.min(50)) as i64);
    }
    match rng.below(20) {
        0 => Rev::Exactly(1),
        _ => Rev::Back(rng.log_between(1, profile.scale.revisions) as i64 - 1),
    }
}

fn put(rng: &Rng, profile: &Profile) -> PutStep {
    let has_lease = rng.chance(profile.scale.lease_chance);
    let lease = if has_lease { Some(rng.below(profile.leases.into()) as u8) } else { None };
    PutStep {
        key: rng.below(profile.keys.into()) as u8,
        size: rng.log_between(1, profile.values) as u32,
        lease,
        prev_kv: rng.chance(300_000),
        ignore_value: rng.chance(50_000),
        ignore_lease: lease.is_none() && rng.chance(80_000),
    }
}

fn range(rng: &Rng, profile: &Profile, alone: bool) -> RangeStep {
    let draw_bound = || if rng.chance(60_000) { Some(revision(rng, profile, 50_000)) } else { None };
    RangeStep {
        span: span(rng, profile),
        rev: if rng.chance(700_000) { Rev::Now } else { revision(rng, profile, 50_000) },
        limit: if rng.chance(250_000) { rng.log_between(1, 8) as i64 } else { 0 },
        sort: if rng.chance(250_000) { (rng.below(3) as i32, rng.below(5) as i32) } else { (0, 0) },
        serializable: alone && rng.chance(profile.serializable),
        keys_only: rng.chance(80_000),
        count_only: rng.chance(80_000),
        bounds: [draw_bound(), draw_bound(), draw_bound(), draw_bound()],
    }
}

fn txn(rng: &Rng, profile: &Profile, depth: u32) -> TxnStep {
    let compares = (0..rng.below(3)).map(|_| compare(rng, profile)).collect();
    let success = txn_branch(rng, profile, depth);
    let failure = txn_branch(rng, profile, depth);
    TxnStep { compares, success, failure }
}

/// Draws the operations of one branch of a transaction that is nested in `depth` others.
fn txn_branch(rng: &Rng, profile: &Profile, depth: u32) -> Vec<OpStep> {
    // etcd rejects a transaction that puts a key twice on one path. That is worth testing, so it is not avoided here.
    let kinds = if depth < 2 && profile.nested { 8 } else { 7 };
    let count = rng.log_between(1, 5) - u64::from(rng.chance(200_000));
    (0..count)
        .map(|_| match rng.below(kinds) {
            0..3 => OpStep::Put(put(rng, profile)),
            3..5 => OpStep::Range(range(rng, profile, false)),
            5 | 6 => OpStep::Delete { span: span(rng, profile), prev_kv: rng.chance(400_000) },
            _ => OpStep::Txn(txn(rng, profile, depth + 1)),
        })
        .collect()
}

fn compare(rng: &Rng, profile: &Profile) -> CompareStep {
    let rev = if rng.chance(400_000) { Rev::Now } else { revision(rng, profile, 50_000) };
    CompareStep {
        span: if rng.chance(800_000) {
            Span::Key(rng.below(profile.keys.into()) as u8)
        } else {
            span(rng, profile)
        },
        result: rng.below(4) as i32,
        target: rng.below(5) as i32,
        number: rng.below(4) as i64,
        rev,
    }
}

/// Draws a watch stream with one to five watches.
fn stream(rng: &Rng, profile: &Profile) -> StreamStep {
    let count = if rng.chance(500_000) { 1 } else { rng.between(2, 5) };
    StreamStep {
        watches: (0..count).map(|_| watch(rng, profile)).collect(),
        span_micros: if rng.chance(300_000) {
            None
        } else {
            Some(profile.scale.span(rng, SECOND, 40 * SECOND))
        },
        slow: if rng.chance(250_000) { profile.scale.span(rng, MS, SECOND) } else { 0 },
        ask_progress: if rng.chance(250_000) { profile.scale.span(rng, 20 * MS, 5 * SECOND) } else { 0 },
    }
}

fn watch(rng: &Rng, profile: &Profile) -> WatchStep {
    let rev = match rng.below(10) {
        0..4 => Rev::Now,
        4..7 => revision(rng, profile, 0),
        7 | 8 => Rev::Ahead(rng.log_between(1, profile.scale.revisions.min(30)) as i64),
        _ => Rev::Exactly(*rng.pick(&[1, 1, -1, 2])),
    };
    WatchStep {
        wait: if rng.chance(500_000) { 0 } else { profile.scale.span(rng, MS, 5 * SECOND) },
        span: span(rng, profile),
        rev,
        prev_kv: rng.chance(500_000),
        progress: rng.chance(400_000),
        fragment: rng.chance(300_000),
        filters: if rng.chance(150_000) { vec![rng.below(2) as i32] } else { Vec::new() },
        id: if rng.chance(250_000) { rng.between(1, profile.scale.watch_ids) as i64 } else { 0 },
        cancel: rng.chance(250_000).then(|| profile.scale.span(rng, MS, 10 * SECOND)),
        again: rng.chance(500_000),
    }
}

/// Draws one use of the Lock or Election service: acquiring, holding and releasing.
fn draw_turn(rng: &Rng, profile: &Profile) -> TurnStep {
    TurnStep {
        election: rng.chance(400_000),
        name: rng.below(profile.scale.names) as u8,
        ttl: profile.scale.ttl(rng),
        renew: rng.chance(500_000),
        hold: profile.scale.span(rng, MS, 6 * SECOND),
        proclaim: rng.chance(300_000),
        leave: rng.chance(700_000),
        revoke: rng.chance(500_000),
    }
}

fn sessions(rng: &Rng, profile: &Profile) -> SessionsStep {
    SessionsStep {
        count: rng.log_between(1, 5) as u8,
        ttl: profile.scale.ttl(rng),
        key: rng.below(profile.keys.into()) as u8,
        renew_first: rng.chance(300_000),
        renewals: if rng.chance(300_000) { 0 } else { rng.log_between(1, profile.scale.ttl) as u8 },
        renew_percent: *rng.pick(&[20, 33, 60, 85, 95]),
        together: rng.chance(400_000),
        late: rng.chance(400_000),
        revoke: rng.chance(400_000),
    }
}

/// Draws the Auth requests that create root, the other users, and their roles and permissions, and finally enable
/// authentication.
fn draw_user_setup(rng: &Rng, profile: &Profile) -> Vec<AuthStep> {
    let mut steps = vec![AuthStep::UserAdd { user: 0 }, AuthStep::GrantRole { user: 0, role: 0 }];
    for role in 1..=profile.scale.users as u8 {
        steps.push(AuthStep::RoleAdd { role });
        // Each key gets a separate permission. The first role may read these keys, the second may write them, and the
        // third both.
        let access = i32::from(role) - 1;
        steps.extend((0..profile.own_keys).map(|key| AuthStep::Permit {
            role,
            span: Span::Key(key),
            access,
        }));
        if profile.own_keys == 0 {
            steps.push(permit(rng, profile, role));
        }
    }
    for user in 1..=profile.scale.users as u8 {
        steps.push(AuthStep::UserAdd { user });
        steps.push(AuthStep::GrantRole { user, role: rng.between(1, profile.scale.users) as u8 });
    }
    steps.push(AuthStep::Enable);
    steps
}

fn permit(rng: &Rng, profile: &Profile, role: u8) -> AuthStep {
    let span = if rng.chance(300_000) { Span::All } else { span(rng, profile) };
    AuthStep::Permit { role, span, access: *rng.pick(&[0, 1, 2, 2]) }
}

/// Draws a random Auth request that changes or queries users and roles. It may be one that the server must reject.
fn auth(rng: &Rng, profile: &Profile) -> AuthStep {
    let user = rng.between(1, profile.scale.users) as u8;
    let role = rng.between(1, profile.scale.users) as u8;
    let any_user = if rng.chance(50_000) { 0 } else { user };
    let any_role = if rng.chance(50_000) { 0 } else { role };
    match rng.below(20) {
        0 | 1 => permit(rng, profile, role),
        2 => AuthStep::Forbid { role, span: span(rng, profile) },
        3 => AuthStep::Forbid { role, span: Span::All },
        4 | 5 => AuthStep::GrantRole { user, role: any_role },
        6 | 7 => AuthStep::RevokeRole { user: any_user, role: any_role },
        8 => AuthStep::UserAdd { user: any_user },
        9 => AuthStep::UserDelete { user: any_user },
        10 => AuthStep::Password { user: any_user },
        11 => AuthStep::RoleAdd { role: any_role },
        12 => AuthStep::RoleDelete { role: any_role },
        13 => AuthStep::Enable,
        14 if rng.chance(300_000) => AuthStep::Disable,
        14 | 15 => AuthStep::Status,
        16 => AuthStep::UserGet { user: any_user },
        17 => AuthStep::RoleGet { role: any_role },
        18 => AuthStep::UserList,
        _ => AuthStep::RoleList,
    }
}

/// Draws the user as whom a client logs in: `Some(0)` is root, and `None` means no credentials.
fn draw_user(rng: &Rng, scale: Scale) -> Option<u8> {
    match rng.below(10) {
        0..3 => Some(0),
        3..9 => Some(rng.between(1, scale.users) as u8),
        _ => None,
    }
}
