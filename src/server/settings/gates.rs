//! Parses etcd's feature gates (`--feature-gates`), and defines the effect of each in Kontiki.
//!
//! Most gates control behaviour that Kontiki either always has or does not have. Kontiki accepts them anyway, so that a
//! command line written for etcd works, and logs at startup why they have no effect.

use std::collections::BTreeMap;

use thiserror::Error;

/// The name of the feature gate that binds outgoing peer connections to the address that this member advertises.
pub const SET_MEMBER_LOCAL_ADDR: &str = "SetMemberLocalAddr";
/// The name of the feature gate that makes members compare their key-value hashes for each compaction.
pub(crate) const COMPACT_HASH_CHECK: &str = "CompactHashCheck";
/// The name of the feature gate that makes a member compare its `HashKV` with its peers' before it serves clients.
pub(crate) const INITIAL_CORRUPT_CHECK: &str = "InitialCorruptCheck";
const LEASE_CHECKPOINT: &str = "LeaseCheckpoint";
const LEASE_CHECKPOINT_PERSIST: &str = "LeaseCheckpointPersist";
const ALL_ALPHA: &str = "AllAlpha";
const ALL_BETA: &str = "AllBeta";

/// The maturity stage of a feature gate in etcd. The gates `AllAlpha` and `AllBeta` set all gates of one stage.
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
    /// The etcd 3.5 flag that is equivalent to this gate, or empty if there is none.
    flag: &'static str,
    /// The reason why this gate has no effect in Kontiki, or empty if it has an effect.
    idle: &'static str,
}

const LEASES_REPLICATED: &str = "the remaining TTL of leases is always replicated and persisted";

/// All feature gates of etcd 3.6 and 3.7, with their defaults and their effect in Kontiki.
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

/// The reason why the feature gate settings are invalid. The messages match etcd's.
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

/// The feature gates that the operator has set, either with `--feature-gates` or with the equivalent flags of etcd 3.5.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gates {
    /// The values set with `--feature-gates`, by gate name.
    named: BTreeMap<&'static str, bool>,
    /// The values set with the etcd 3.5 flags that are equivalent to feature gates, by flag name.
    flagged: BTreeMap<&'static str, bool>,
}

impl Gates {
    /// Returns `(name, stage, enabled)` for every feature gate, including `AllAlpha` and `AllBeta`, for the metrics.
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, bool)> {
        let gates = GATES.iter().map(|gate| (gate.name, gate.stage.name(), self.enabled(gate.name)));
        let groups = [(ALL_ALPHA, Stage::Alpha), (ALL_BETA, Stage::Beta)]
            .map(|(name, stage)| (name, stage.name(), self.named.get(name) == Some(&true)));
        gates.chain(groups)
    }

    /// Parses a value of `--feature-gates` (`NAME=true,NAME=false`), and merges it into the gates that are already set.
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
            let mut known_names = GATES.iter().map(|gate| gate.name).chain([ALL_ALPHA, ALL_BETA]);
            let Some(known) = known_names.find(|known| *known == name) else {
                return Err(GateError::Unknown(name.into()));
            };
            named.insert(known, on);
        }
        self.named = named;
        Ok(())
    }

    /// Sets a feature gate through `flag`, the equivalent flag of etcd 3.5.
    pub fn set_by_flag(&mut self, flag: &'static str, on: bool) {
        self.flagged.insert(flag, on);
    }

    /// Returns whether the feature gate `name` is enabled, either explicitly, through `AllAlpha` or `AllBeta`, or by
    /// default. An unknown gate is disabled.
    pub fn enabled(&self, name: &str) -> bool {
        let Some(gate) = GATES.iter().find(|gate| gate.name == name) else { return false };
        let stage = match gate.stage {
            Stage::Alpha => ALL_ALPHA,
            Stage::Beta => ALL_BETA,
        };
        if let Some(&on) = self.named.get(name) {
            on
        } else if let Some(&on) = self.flagged.get(gate.flag) {
            on
        } else if let Some(&on) = self.named.get(stage) {
            on
        } else {
            gate.default
        }
    }

    /// Checks that no gate is set both by name and by its etcd 3.5 flag, and that `LeaseCheckpointPersist` is enabled
    /// only together with `LeaseCheckpoint`.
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

    /// Returns the feature gates that were set but have no effect in Kontiki, each as the command-line option that set
    /// it and the reason.
    pub fn idle(&self) -> Vec<(String, &'static str)> {
        let mut options = Vec::new();
        for gate in GATES.iter().filter(|gate| !gate.idle.is_empty()) {
            if let Some(on) = self.named.get(gate.name) {
                options.push((format!("--feature-gates={}={on}", gate.name), gate.idle));
            } else if let Some(on) = self.flagged.get(gate.flag) {
                options.push((format!("--{}={}", gate.flag, on), gate.idle));
            }
        }
        options
    }

    /// Returns a `--help` line for each feature gate that has an effect in Kontiki:
    /// `NAME=true|false (ALPHA - default=false)`.
    pub fn help() -> Vec<String> {
        GATES
            .iter()
            .filter(|gate| gate.idle.is_empty())
            .map(|gate| {
                format!("{}=true|false ({} - default={})", gate.name, gate.stage.name(), gate.default)
            })
            .collect()
    }
}
