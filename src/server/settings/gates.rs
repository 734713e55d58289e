//! etcd's feature gates (`--feature-gates`), and what each of them switches in Kontiki.
//!
//! Most gates switch something that Kontiki always does or does not have. Kontiki accepts them all the same, so that a
//! command line for etcd works. At the start, the log says why they change nothing.

use std::collections::BTreeMap;

use thiserror::Error;

/// With this gate, connections to peers start from the address that this member advertises.
pub const SET_MEMBER_LOCAL_ADDR: &str = "SetMemberLocalAddr";
/// With this gate, members compare the hash of each compaction.
pub(crate) const COMPACT_HASH_CHECK: &str = "CompactHashCheck";
/// With this gate, a member compares its `HashKV` with the others' before it serves clients.
pub(crate) const INITIAL_CORRUPT_CHECK: &str = "InitialCorruptCheck";
const LEASE_CHECKPOINT: &str = "LeaseCheckpoint";
const LEASE_CHECKPOINT_PERSIST: &str = "LeaseCheckpointPersist";
const ALL_ALPHA: &str = "AllAlpha";
const ALL_BETA: &str = "AllBeta";

/// The stage of a feature in etcd. `AllAlpha` and `AllBeta` switch all features of that stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Alpha,
    Beta,
}

impl Stage {
    fn name(self) -> &'static str {
        match self {
            Self::Alpha => "ALPHA",
            Self::Beta => "BETA",
        }
    }
}

struct Gate {
    name: &'static str,
    stage: Stage,
    default: bool,
    /// The flag of etcd 3.5 that switches the same; empty if there was none.
    flag: &'static str,
    /// Why it changes nothing here; empty if it does.
    idle: &'static str,
}

const LEASES_REPLICATED: &str = "the remaining TTL of leases is always replicated and persisted";

/// The gates of etcd 3.6 and 3.7.
static GATES: [Gate; 9] = [
    Gate {
        name: COMPACT_HASH_CHECK,
        stage: Stage::Alpha,
        default: false,
        flag: "experimental-compact-hash-check-enabled",
        idle: "",
    },
    Gate {
        name: "FastLeaseKeepAlive",
        stage: Stage::Beta,
        default: true,
        flag: "",
        idle: "the leader renews leases without waiting for the store",
    },
    Gate {
        name: INITIAL_CORRUPT_CHECK,
        stage: Stage::Alpha,
        default: false,
        flag: "experimental-initial-corrupt-check",
        idle: "",
    },
    Gate {
        name: LEASE_CHECKPOINT,
        stage: Stage::Alpha,
        default: false,
        flag: "experimental-enable-lease-checkpoint",
        idle: LEASES_REPLICATED,
    },
    Gate {
        name: LEASE_CHECKPOINT_PERSIST,
        stage: Stage::Alpha,
        default: false,
        flag: "experimental-enable-lease-checkpoint-persist",
        idle: LEASES_REPLICATED,
    },
    Gate {
        name: "PriorityRequest",
        stage: Stage::Alpha,
        default: false,
        flag: "",
        idle: "expired leases are revoked even while the server rejects requests because of overload",
    },
    Gate { name: SET_MEMBER_LOCAL_ADDR, stage: Stage::Alpha, default: false, flag: "", idle: "" },
    Gate {
        name: "StopGRPCServiceOnDefrag",
        stage: Stage::Alpha,
        default: false,
        flag: "experimental-stop-grpc-service-on-defrag",
        idle: "the server keeps serving requests during defragmentation",
    },
    Gate {
        name: "TxnModeWriteWithSharedBuffer",
        stage: Stage::Beta,
        default: true,
        flag: "experimental-txn-mode-write-with-shared-buffer",
        idle: "transactions do not copy the buffer that this gate avoids copying",
    },
];

/// Why the gates can't be set like this, in etcd's words.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum GateError {
    #[error("missing bool value for {0}")]
    NoValue(String),
    #[error("invalid value of {gate}={value}, err: strconv.ParseBool: parsing {value:?}: invalid syntax")]
    Value { gate: String, value: String },
    #[error("unrecognized feature gate: {0}")]
    Unknown(String),
    #[error(
        "cannot specify both flags: --{flag}={value} and --feature-gates={gate}={enabled} at the same time, \
         please just use --feature-gates={gate}={enabled}"
    )]
    Twice { flag: &'static str, value: bool, gate: &'static str, enabled: bool },
    #[error("enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint")]
    PersistAlone,
}

/// Which gates were set, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates {
    /// Those that `--feature-gates` names.
    named: BTreeMap<&'static str, bool>,
    /// Those that an older flag of etcd 3.5 set, under the flag's name.
    flagged: BTreeMap<&'static str, bool>,
}

impl Gates {
    /// All gates with their stages and whether they are on, for the metrics.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, bool)> {
        let gates = GATES.iter().map(|gate| (gate.name, gate.stage.name(), self.enabled(gate.name)));
        let groups = [(ALL_ALPHA, Stage::Alpha), (ALL_BETA, Stage::Beta)];
        let set = |name| self.named.get(name).is_some_and(|on| *on);
        gates.chain(groups.map(|(name, stage)| (name, stage.name(), set(name))))
    }

    /// Adds `NAME=true,NAME=false` to what was set before.
    pub fn set(&mut self, text: &str) -> Result<(), GateError> {
        let mut named = self.named.clone();
        for pair in text.split(',').filter(|pair| !pair.is_empty()) {
            let (name, value) = match pair.split_once('=') {
                Some((name, value)) => (name.trim(), value.trim()),
                None => return Err(GateError::NoValue(pair.trim().into())),
            };
            let on = match value {
                "1" | "t" | "T" | "TRUE" | "true" | "True" => true,
                "0" | "f" | "F" | "FALSE" | "false" | "False" => false,
                _ => return Err(GateError::Value { gate: name.into(), value: value.into() }),
            };
            let known = GATES.iter().map(|gate| gate.name).chain([ALL_ALPHA, ALL_BETA]);
            let known = known.into_iter().find(|known| *known == name);
            named.insert(known.ok_or_else(|| GateError::Unknown(name.into()))?, on);
        }
        self.named = named;
        Ok(())
    }

    /// Sets the gate that the flag `flag` of etcd 3.5 stands for.
    pub fn set_by_flag(&mut self, flag: &'static str, on: bool) {
        self.flagged.insert(flag, on);
    }

    /// Whether a gate is on.
    pub fn enabled(&self, name: &str) -> bool {
        let Some(gate) = GATES.iter().find(|gate| gate.name == name) else { return false };
        let stage = match gate.stage {
            Stage::Alpha => ALL_ALPHA,
            Stage::Beta => ALL_BETA,
        };
        let set = self.named.get(name).or_else(|| self.flagged.get(gate.flag));
        *set.or_else(|| self.named.get(stage)).unwrap_or(&gate.default)
    }

    /// Checks the gates against each other.
    pub fn check(&self) -> Result<(), GateError> {
        for (flag, value) in &self.flagged {
            let twice = GATES.iter().find(|gate| gate.flag == *flag && self.named.contains_key(gate.name));
            if let Some(Gate { name: gate, .. }) = twice {
                let enabled = self.enabled(gate);
                return Err(GateError::Twice { flag, value: *value, gate, enabled });
            }
        }
        if self.enabled(LEASE_CHECKPOINT_PERSIST) && !self.enabled(LEASE_CHECKPOINT) {
            return Err(GateError::PersistAlone);
        }
        Ok(())
    }

    /// The gates that were set and change nothing in Kontiki: the option as it was given, and why.
    pub fn idle(&self) -> Vec<(String, &'static str)> {
        let idle = GATES.iter().filter(|gate| !gate.idle.is_empty());
        idle.filter_map(|gate| {
            let option = match self.named.get(gate.name) {
                Some(on) => format!("--feature-gates={}={on}", gate.name),
                None => format!("--{}={}", gate.flag, self.flagged.get(gate.flag)?),
            };
            Some((option, gate.idle))
        })
        .collect()
    }

    /// The lines of `--help`: `NAME=true|false (ALPHA - default=false)`.
    pub fn help() -> Vec<String> {
        let line = |gate: &Gate| {
            format!("{}=true|false ({} - default={})", gate.name, gate.stage.name(), gate.default)
        };
        GATES.iter().filter(|gate| gate.idle.is_empty()).map(line).collect()
    }
}
