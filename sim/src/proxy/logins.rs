//! Who the proxies' clients are. Several of them have the same token, so that they may share what others may not.

use std::{collections::BTreeMap, sync::Mutex};

use tonic::metadata::MetadataMap;

use crate::{
    base::{lock::lock, rng::Rng, units::Micros},
    check::proxy::Who,
    clients::{
        client::{Client, Passwords},
        names::user_name,
    },
    cluster::world::World,
    drivers::host::{Host, Proof},
};

/// The number of the client that goes to the members directly.
const DIRECT: u32 = 50_000;
/// In the history, each proxy process and each token is a client, with a number from here on.
const PROXIES: std::ops::Range<u32> = 50_001..60_000;
/// After this time a call to a member fails, as if its connection had broken.
const PATIENCE: Micros = 2_000_000;
/// The least time between two logins of a user.
const LOG_IN_PAUSE: Micros = 300_000;

/// Whether a client of the history stands for a proxy.
pub(super) fn is_proxy(client: u32) -> bool {
    PROXIES.contains(&client)
}

struct Identity {
    user: Option<String>,
    token: Option<String>,
    /// The name of the token's header.
    header: &'static str,
    wants_leader: bool,
    again: Micros,
}

struct State<H: Host> {
    identities: Vec<Identity>,
    /// The client that has got each token.
    clients: BTreeMap<String, Client<H>>,
    next: u32,
}

pub(super) struct Logins<H: Host> {
    world: World<H>,
    passwords: Passwords,
    /// It is root, and bypasses the proxies.
    pub direct: Client<H>,
    state: Mutex<State<H>>,
}

impl<H: Host> Logins<H> {
    pub fn draw(world: World<H>, passwords: Passwords, rng: &Rng) -> Self {
        // Where no member asks for tokens, some clients show one all the same.
        let identity = |number: u8| Identity {
            user: world.knobs.auth.then(|| user_name(number)),
            token: (!world.knobs.auth && number > 0).then(|| format!("token{number}")),
            header: if rng.chance(800_000) { "token" } else { "authorization" },
            wants_leader: rng.chance(200_000),
            again: 0,
        };
        let identities = (0..rng.log_between(1, 3) as u8).map(identity).collect();
        let state = Mutex::new(State { identities, clients: BTreeMap::new(), next: PROXIES.start });
        let direct = Client::new(world.clone(), DIRECT, PATIENCE).as_root();
        Self { world, passwords, direct, state }
    }

    /// How many identities there are.
    pub fn count(&self) -> usize {
        lock(&self.state).identities.len()
    }

    /// One of them; mostly the first.
    pub fn any(&self, rng: &Rng) -> usize {
        if rng.chance(500_000) { 0 } else { rng.below(self.count() as u64) as usize }
    }

    /// What the requests of an identity carry.
    pub fn metadata(&self, identity: usize) -> MetadataMap {
        let (identity, mut metadata) = (&lock(&self.state).identities[identity], MetadataMap::new());
        let token = identity.token.as_deref().map(|token| (identity.header, token));
        for (name, value) in token.into_iter().chain(identity.wants_leader.then_some(("hasleader", "true"))) {
            metadata.insert(name, value.parse().expect("a token is a header's value"));
        }
        metadata
    }

    /// Metadata with any token that a member has ever given.
    pub fn old_metadata(&self, rng: &Rng) -> Option<MetadataMap> {
        let (clients, mut metadata) = (&lock(&self.state).clients, MetadataMap::new());
        metadata.insert("token", clients.keys().nth(rng.below(clients.len() as u64) as usize)?.parse().ok()?);
        Some(metadata)
    }

    /// A client with a new number, which stands for a proxy.
    pub fn new_client(&self) -> Client<H> {
        let mut state = lock(&self.state);
        state.next += 1;
        Client::new(self.world.clone(), state.next - 1, PATIENCE).knowing(self.passwords.clone())
    }

    /// The client that a member has given this caller's token to.
    pub fn client_of(&self, who: &Who) -> Option<Client<H>> {
        lock(&self.state).clients.get(who.token()?).cloned()
    }

    /// Gets a new token for an identity, from a member: a proxy only forwards that call.
    pub async fn log_in(&self, identity: usize, rng: &Rng) {
        let now = self.world.host.now();
        let user = {
            let identity = &mut lock(&self.state).identities[identity];
            if now < identity.again {
                return;
            }
            identity.again = now + LOG_IN_PAUSE;
            identity.user.clone()
        };
        let (client, Some(member)) = (self.new_client(), self.world.anywhere(rng)) else { return };
        client.become_user(user);
        client.log_in(member).await;
        if let (Some(Proof::Token(token)), _) = client.shown() {
            let mut state = lock(&self.state);
            state.clients.insert(token.clone(), client);
            state.identities[identity].token = Some(token);
        }
    }
}
