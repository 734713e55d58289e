//! Generates the requests of a session from a seed, using the protobuf descriptors of all methods. Fields are filled
//! from small sets of values, so that requests often touch the same keys, leases and users.

use bytes::Bytes;
use prost_reflect::{
    DescriptorPool, DynamicMessage, EnumDescriptor, FieldDescriptor, Kind, MessageDescriptor, Value,
};

use super::{
    forms::{self, Body},
    methods::{LATER, METHODS, Method, USERS},
};
use crate::dice::Dice;

const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors.bin"));

const KEYS: [&[u8]; 12] =
    [b"a", b"b", b"c", b"d", b"a/1", b"a/2", b"a0", b"b\xff", b"", b"\0", b"\xff", b"e"];
const NAMES: [&str; 6] = ["root", "ann", "bob", "reader", "writer", ""];
const URLS: [&str; 7] =
    ["http://127.0.0.1:1", "http://127.0.0.1:2", "127.0.0.1:3", "http://a/b", "ftp://a:1", "unix://a", ""];
const ODD: [i64; 5] = [-1, i64::MAX, i64::MIN, 1 << 31, 1 << 32];

/// One generated request, encoded for either gRPC or the JSON gateway.
pub struct Request {
    pub method: &'static Method,
    pub body: Body,
    pub asked: MessageDescriptor,
    pub answer: MessageDescriptor,
    /// The user whose auth token is sent with the request. `None` or an empty name sends no token.
    pub user: Option<&'static str>,
    /// For an `Authenticate` request, the user whose token the response contains.
    pub logs_in: Option<String>,
}

impl Request {
    /// Returns the request's user, method and body as text, for the report of a differing response.
    pub fn shown(&self) -> String {
        format!("{} {}", self.user.unwrap_or_default(), self.body.shown(self.method, &self.asked))
    }
}

/// The parameters that determine a generated sequence of requests.
#[derive(Clone, Copy)]
pub struct Session {
    pub seed: u64,
    /// Whether the session enables auth and uses features that etcd 3.5.1 lacks. Such a session is compared only with
    /// the later etcd.
    pub later: bool,
}

/// An endless iterator over the generated requests of a `Session`. A session yields the same requests on any machine.
pub struct Requests {
    session: Session,
    dice: Dice,
    /// The number of requests generated so far. The revisions in requests grow with it.
    made: usize,
    /// A pending request that deactivates an alarm that the session raised, as (request count at which it is due,
    /// request).
    alarm: Option<(usize, DynamicMessage)>,
    pool: DescriptorPool,
}

impl Requests {
    pub fn new(session: Session) -> Self {
        let pool = DescriptorPool::decode(DESCRIPTORS).expect("the build has written it");
        Self { session, dice: Dice(session.seed), made: 0, alarm: None, pool }
    }

    /// Returns whether the session targets etcd versions later than 3.5.1.
    pub fn later(&self) -> bool {
        self.session.later
    }

    pub fn below(&mut self, end: usize) -> usize {
        self.dice.below(end)
    }

    pub fn one_in(&mut self, n: usize) -> bool {
        self.dice.one_in(n)
    }

    fn pick<T: Copy>(&mut self, of: &[T]) -> T {
        self.dice.pick(of)
    }

    fn method(&mut self) -> &'static Method {
        let later = if self.session.later { &LATER[..] } else { &[] };
        let all = METHODS.iter().chain(later);
        let mut at = self.below(all.clone().map(|method| method.weight).sum());
        for method in all {
            if at < method.weight {
                return method;
            }
            at -= method.weight;
        }
        unreachable!("it is below the sum")
    }

    fn message(&mut self, of: &MessageDescriptor, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(of.clone());
        for one_of in of.oneofs() {
            let fields: Vec<_> = one_of.fields().collect();
            if !self.one_in(12) {
                let field = &fields[self.below(fields.len())];
                let value = self.value(field, depth);
                message.set_field(field, value);
            }
        }
        for field in of.fields().filter(|field| field.containing_oneof().is_none()) {
            let needed = ["key", "ID", "name", "user", "role", "perm", "password", "lease", "leader"];
            let needed = needed.contains(&field.name()) && of.name() != "PutRequest" || field.name() == "key";
            if field.is_list() {
                let count = self.below(if depth > 2 { 1 } else { 4 });
                let list = (0..count).map(|_| self.value(&field, depth)).collect();
                message.set_field(&field, Value::List(list));
            } else if of.name() == "LeaderKey" || if needed { !self.one_in(25) } else { self.one_in(4) } {
                let value = self.value(&field, depth);
                message.set_field(&field, value);
            }
        }
        message
    }

    fn value(&mut self, field: &FieldDescriptor, depth: usize) -> Value {
        match field.kind() {
            Kind::Message(of) => Value::Message(self.message(&of, depth + 1)),
            Kind::Enum(of) => Value::EnumNumber(self.choice(&of)),
            Kind::Bool => Value::Bool(!self.one_in(3)),
            Kind::Bytes if field.name() == "value" => {
                let len = self.pick(&[0, 1, 2, 40]);
                Value::Bytes(Bytes::from(vec![b'x'; len]))
            }
            Kind::Bytes => Value::Bytes(Bytes::from_static(self.pick(&KEYS))),
            Kind::String => Value::String(match field.name() {
                "password" => self.pick(&["p", "p", "p", "p", "q", ""]).to_owned(),
                "peerURLs" => self.pick(&URLS).to_owned(),
                "version" => self.pick(&["", "x", "3", "3.1", "9.9.9"]).to_owned(),
                _ => self.pick(&NAMES).to_owned(),
            }),
            // Without a lease id, etcd would create a lease that nobody uses.
            Kind::Int64 if field.parent_message().name() == "LeaderKey" => {
                Value::I64(1 + self.below(5) as i64)
            }
            Kind::Int64 => Value::I64(self.number(field.name())),
            Kind::Uint64 => Value::U64(self.number(field.name()).unsigned_abs()),
            other => unreachable!("{other:?} in {}", field.full_name()),
        }
    }

    /// Returns a random value of the enum `of`, occasionally an undefined one. Undefined values that would crash etcd
    /// are never chosen.
    fn choice(&mut self, of: &EnumDescriptor) -> i32 {
        let spared = match of.name() {
            "SortOrder" | "SortTarget" => !self.session.later,
            name => name.starts_with("Alarm"),
        };
        if !spared && self.one_in(30) {
            return self.pick(&[9, -1, i32::MAX]);
        }
        let numbers: Vec<_> = of.values().map(|value| value.number()).collect();
        self.pick(&numbers)
    }

    fn number(&mut self, name: &str) -> i64 {
        if name == "TTL" {
            // A short TTL would expire at an unpredictable point of the session.
            return self.pick(&[600, 6_000, 60_000, 9_000_000_000, 9_000_000_001, i64::MAX]);
        }
        if self.one_in(40) {
            return self.pick(&ODD);
        }
        match name {
            "lease" | "ID" => self.pick(&[0, 1, 2, 3, 4, 5]),
            _ if name.ends_with("revision") => self.below(self.made / 2 + 3) as i64,
            _ => self.below(5) as i64,
        }
    }

    /// Overrides the fields of `message`, a request for the method `name`, that would make later responses depend on
    /// timing or chance. Also schedules the deactivation of a raised alarm.
    fn make_deterministic(&mut self, name: &str, message: &mut DynamicMessage) {
        let mut set = |field: &str, value| message.set_field_by_name(field, value);
        match name {
            "LeaseGrant" => {
                // The server would pick an id.
                let (id, ttl) = (self.pick(&[1, 2, 3, 4, 5, -1, i64::MAX]), self.number("TTL"));
                set("ID", Value::I64(id));
                set("TTL", Value::I64(ttl));
            }
            // A second voter that does not exist would cost the cluster its quorum.
            "MemberAdd" => set("isLearner", Value::Bool(true)),
            // Use one lease for each name, so that no request has to wait for another holder.
            "Lock" | "Campaign" => {
                let lease = 1 + self.below(5);
                set("name", Value::Bytes(Bytes::from_static(NAMES[lease - 1].as_bytes())));
                set("lease", Value::I64(lease as i64));
            }
            "Unlock" => {
                let key = self.pick(&["root/1", "ann/2", "bob/3", "a", ""]);
                set("key", Value::Bytes(Bytes::from_static(key.as_bytes())));
            }
            // After a compaction at revision 0, etcd 3.7.4 answers HashKV with the hash of an empty store.
            "Compact" => set("revision", Value::I64(1 + self.below(self.made / 2 + 3) as i64)),
            "Alarm" if message.get_field_by_name("action").is_some_and(|v| v.as_enum_number() == Some(1)) => {
                let mut out = message.clone();
                out.set_field_by_name("action", Value::EnumNumber(2));
                self.alarm = Some((self.made + 8, out));
            }
            _ => {}
        }
    }

    /// Returns the next setup request from `USERS`, which create users and roles and enable auth. Returns `None` after
    /// the last, or if the session has no auth.
    fn prologue(&self) -> Option<Request> {
        let (path, text) = USERS.get(self.made).filter(|_| self.session.later)?;
        let method = METHODS.iter().find(|method| method.path == *path)?;
        let logs_in = method.name.ends_with("/Authenticate").then(|| text.split('"').nth(3)).flatten();
        let (asked, answer) = self.rpc(method)?;
        let body = Body::Json((*text).to_owned());
        Some(Request { method, body, asked, answer, user: None, logs_in: logs_in.map(str::to_owned) })
    }

    fn rpc(&self, method: &Method) -> Option<(MessageDescriptor, MessageDescriptor)> {
        let (service, name) = method.name.split_once('/')?;
        let found = self.pool.get_service_by_name(service)?.methods().find(|found| found.name() == name)?;
        Some((found.input(), found.output()))
    }
}

impl Iterator for Requests {
    type Item = Request;

    fn next(&mut self) -> Option<Request> {
        let prologue = self.prologue();
        self.made += 1;
        if prologue.is_some() {
            return prologue;
        }
        let due = self.alarm.take_if(|(when, _)| *when <= self.made);
        let method = match due {
            Some(_) => METHODS.iter().find(|method| method.name.ends_with("/Alarm"))?,
            None => self.method(),
        };
        let (asked, answer) = self.rpc(method)?;
        let message = due.map(|(_, message)| message).unwrap_or_else(|| {
            let mut message = self.message(&asked, 0);
            self.make_deterministic(method.name.split_once('/').map_or("", |(_, name)| name), &mut message);
            message
        });
        let user = if self.session.later {
            Some(self.pick(&["root", "root", "root", "ann", "ann", "bob", "nobody", ""]))
        } else {
            None
        };
        let logs_in = method.name.ends_with("/Authenticate").then(|| {
            message
                .get_field_by_name("name")
                .and_then(|name| name.as_str().map(str::to_owned))
                .unwrap_or_default()
        });
        let body = forms::body(self, method, message);
        Some(Request { method, body, asked, answer, user, logs_in })
    }
}
