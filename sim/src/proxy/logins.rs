//! The identities and auth tokens of the proxies' clients. Several clients use the same token, which tests that a proxy
//! shares cached responses and watches only among clients with equal credentials. It also maps each token to the
//! simulated client under which the proxy's upstream calls are recorded.

use std::{collections::BTreeMap, sync::Mutex};

use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::{
    base::{lock::lock, rng::Rng, units::Micros},
    check::proxy::Who,
    clients::{
        client::{Client, Passwords},
        names::user_name,
    },
    cluster::simulated::SimCluster,
    drivers::host::{Host, Proof},
};

/// The client number, in the recorded history, of the client that bypasses the proxies and calls members directly.
const DIRECT: u32 = 50_000;
/// The client numbers, in the recorded history, under which the proxies' upstream calls appear. Each proxy process and
/// each token gets its own number.
const PROXIES: std::ops::Range<u32> = 50_001..60_000;
/// The timeout of a call to a member, from a proxy or from the direct client. After it the call fails as if its
/// connection had broken.
const CALL_TIMEOUT: Micros = 2_000_000;
/// The minimum time between two logins of the same identity.
const LOG_IN_PAUSE: Micros = 300_000;

/// Whether the client number `client` in the recorded history stands for upstream calls of a proxy.
pub(super) fn is_proxy(client: u32) -> bool {
    PROXIES.contains(&client)
}

struct Identity {
    user: Option<String>,
    token: Option<String>,
    /// The name of the gRPC metadata header that carries the token: `token` or `authorization`.
    header: &'static str,
    wants_leader: bool,
    next_login: Micros,
}

struct State<H: Host> {
    identities: Vec<Identity>,
    /// For each auth token, the simulated client that obtained it by logging in.
    clients: BTreeMap<String, Client<H>>,
    next: u32,
}

pub(super) struct Logins<H: Host> {
    cluster: SimCluster<H>,
    passwords: Passwords,
    /// A client that acts as root and calls the members directly, bypassing the proxies.
    pub direct: Client<H>,
    state: Mutex<State<H>>,
}

impl<H: Host> Logins<H> {
    pub fn draw(cluster: SimCluster<H>, passwords: Passwords, rng: &Rng) -> Self {
        let mut identities = Vec::new();
        for number in 0..rng.log_between(1, 3) as u8 {
            identities.push(Identity {
                user: cluster.knobs.auth.then(|| user_name(number)),
                // Some clients send a token even if the cluster has no authentication.
                token: if !cluster.knobs.auth && number > 0 { Some(format!("token{number}")) } else { None },
                header: if rng.chance(800_000) { "token" } else { "authorization" },
                wants_leader: rng.chance(200_000),
                next_login: 0,
            });
        }
        let state = Mutex::new(State { identities, clients: BTreeMap::new(), next: PROXIES.start });
        let direct = Client::new(cluster.clone(), DIRECT, CALL_TIMEOUT).as_root();
        Self { cluster, passwords, direct, state }
    }

    /// Returns the number of identities that the proxies' clients can use.
    pub fn count(&self) -> usize {
        lock(&self.state).identities.len()
    }

    /// Returns the index of a random identity. The first one is the most likely, so that clients often share it.
    pub fn any(&self, rng: &Rng) -> usize {
        if rng.chance(500_000) { 0 } else { rng.below(self.count() as u64) as usize }
    }

    /// Returns the gRPC metadata for requests of the identity with this index: its token if it has one, and possibly
    /// `hasleader`.
    pub fn metadata(&self, identity: usize) -> MetadataMap {
        let identity = &lock(&self.state).identities[identity];
        let mut metadata = MetadataMap::new();
        if let Some(token) = &identity.token {
            metadata.insert(identity.header, token.parse().expect("a token is a header's value"));
        }
        if identity.wants_leader {
            metadata.insert("hasleader", AsciiMetadataValue::from_static("true"));
        }
        metadata
    }

    /// Returns gRPC metadata with a random token from any earlier login, which may no longer be valid. Returns `None`
    /// if no login has succeeded yet.
    pub fn old_metadata(&self, rng: &Rng) -> Option<MetadataMap> {
        let clients = &lock(&self.state).clients;
        let position = rng.below(clients.len() as u64) as usize;
        let token = clients.keys().nth(position)?;
        let mut metadata = MetadataMap::new();
        metadata.insert("token", token.parse().ok()?);
        Some(metadata)
    }

    /// Creates a simulated client with the next unused number in `PROXIES`, to make upstream calls on behalf of a
    /// proxy.
    pub fn new_client(&self) -> Client<H> {
        let mut state = lock(&self.state);
        state.next += 1;
        Client::new(self.cluster.clone(), state.next - 1, CALL_TIMEOUT).knowing(self.passwords.clone())
    }

    /// Returns the simulated client that obtained the token in `who`, or `None` if there is no token or it came from no
    /// login.
    pub fn client_of(&self, who: &Who) -> Option<Client<H>> {
        lock(&self.state).clients.get(who.token()?).cloned()
    }

    /// Logs the identity with this index in again and stores its new token, unless it tried within `LOG_IN_PAUSE`. The
    /// call goes directly to a member, since a proxy would only forward it.
    pub async fn log_in(&self, identity: usize, rng: &Rng) {
        let now = self.cluster.host.now();
        let user = {
            let identity = &mut lock(&self.state).identities[identity];
            if now < identity.next_login {
                return;
            }
            identity.next_login = now + LOG_IN_PAUSE;
            identity.user.clone()
        };
        let client = self.new_client();
        let Some(member) = self.cluster.anywhere(rng) else { return };
        client.become_user(user);
        client.log_in(member).await;
        if let (Some(Proof::Token(token)), _) = client.shown() {
            let mut state = lock(&self.state);
            state.clients.insert(token.clone(), client);
            state.identities[identity].token = Some(token);
        }
    }
}
