//! Reads `--config-file`: the server's settings as YAML or JSON, with etcd's keys.
//!
//! Most keys are the names of flags, so their values are applied through the server's flag table. Keys inside a section
//! such as `peer-transport-security` are first mapped to flag names. As in etcd, other flags and environment variables
//! are ignored when a file is given.
//!
//! etcd ignores a *misplaced* key, such as `trusted-ca-file` outside its section. Kontiki obeys it, unless the file
//! also has that setting at its right place.

use std::{collections::BTreeMap, fmt};

use serde::{
    Deserialize, Deserializer,
    de::{Error as _, MapAccess, SeqAccess, Visitor, value::SeqAccessDeserializer},
};
use serde_yaml_ng::Value as Yaml;
use thiserror::Error;

use super::{
    flags::{Flag, Shape, Value},
    server::unlike_etcd,
    server_flags::{Settings, backup::needs_a_value},
    size,
};
use crate::server::settings::{config::INITIAL_CLUSTER_DEFAULT, unlike_etcd::WhyIgnored};

/// An error in the configuration file. The messages are those of etcd where it has an equivalent.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum FileError {
    #[error("error converting YAML to JSON: yaml: {0}")]
    Yaml(String),
    #[error(
        "error unmarshaling JSON: while decoding JSON: json: cannot unmarshal {found} into Go struct field configYAML.{key} of type {wanted}"
    )]
    Kind { key: String, found: &'static str, wanted: &'static str },
    #[error("unexpected error setting up {key}: {why}")]
    Value { key: String, why: String },
    #[error("{0}")]
    Rule(String),
}

/// Returns the name of the flag that corresponds to `key` in the configuration file. `section` is `None` for a
/// top-level key.
fn flag_name(section: Option<&str>, key: &str) -> String {
    match (section, key) {
        (Some("peer-transport-security"), "allowed-cn" | "allowed-hostname") => format!("peer-cert-{key}"),
        (Some("peer-transport-security"), _) => format!("peer-{key}"),
        (Some("client-transport-security"), "allowed-cn" | "allowed-hostname") => {
            format!("client-cert-{key}")
        }
        (Some("socket-options"), _) => format!("socket-{key}"),
        (Some("discovery-config"), "username") => "discovery-user".into(),
        (Some("discovery-config"), _) => format!("discovery-{key}"),
        (None, "experimental-snapshot-catch-up-entries") => "experimental-snapshot-catchup-entries".into(),
        (Some(_) | None, _) => key.to_owned(),
    }
}

/// The keys that etcd knows in both TLS sections.
const TLS_KEYS: &str = "cert-file key-file client-cert-file client-key-file client-cert-auth trusted-ca-file auto-tls \
                        allowed-cn allowed-hostname skip-client-san-verification";

/// Returns whether etcd ignores `key` in `section`, which is `None` for the top level, because it belongs elsewhere.
fn is_misplaced(section: Option<&str>, key: &str) -> bool {
    match section {
        Some("client-transport-security" | "peer-transport-security") => {
            !TLS_KEYS.split(' ').any(|known| known == key)
        }
        Some(_) => false,
        None => {
            let belongs_to_discovery = key
                .strip_prefix("discovery-")
                .is_some_and(|rest| !["srv", "srv-name", "proxy", "fallback"].contains(&rest));
            let belongs_to_tls = key_of(key) != key || key.ends_with("crl-file");
            belongs_to_discovery || belongs_to_tls || key.starts_with("socket-")
        }
    }
}

/// Describes the configuration file key that corresponds to `flag`, for use in a message. For a TLS option it also
/// names the section, because the section would override a top-level key.
pub(super) fn key_of(flag: &str) -> String {
    for section in ["client-transport-security", "peer-transport-security"] {
        if let Some(key) = TLS_KEYS.split(' ').find(|key| flag_name(Some(section), key) == flag) {
            return format!("{key} under {section}");
        }
    }
    flag.to_owned()
}

/// A pseudo-flag for `allowed-cn` under `client-transport-security`. etcd accepts this key in the configuration file,
/// but has no flag for it.
static CLIENT_NAMES: Flag<Settings> = Flag {
    name: "client-cert-allowed-cn",
    value: Value::List(|settings, names| settings.config.client_tls.allowed_names = names),
    default: "",
    help: "",
};

/// Returns whether etcd treats the value `text` of `flag` in a configuration file as if the key were missing, and uses
/// the default. Files generated from templates often have such empty or zero values.
fn means_default(flag: &Flag<Settings>, text: &str) -> bool {
    match flag.name {
        "self-signed-cert-validity" => text == "0",
        "log-level" | "log-format" => text.is_empty(),
        _ => text.is_empty() && matches!(flag.value, Value::Urls(_) | Value::List(_) | Value::Choice(..)),
    }
}

const SECTIONS: [&str; 4] =
    ["client-transport-security", "peer-transport-security", "socket-options", "discovery-config"];

/// The value of one key in the configuration file: a nested mapping, or any other YAML value.
enum Entry {
    /// A nested mapping. If a key appears twice, its last value wins.
    Section(BTreeMap<String, Entry>),
    Value(Yaml),
}

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_any(EntryVisitor)
    }
}

struct EntryVisitor;

impl<'de> Visitor<'de> for EntryVisitor {
    type Value = Entry;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Entry, A::Error> {
        let mut section = BTreeMap::new();
        while let Some((key, entry)) = map.next_entry()? {
            let key = match key {
                Yaml::String(key) => key,
                Yaml::Bool(key) => key.to_string(),
                Yaml::Number(key) => key.to_string(),
                Yaml::Null | Yaml::Sequence(_) | Yaml::Mapping(_) | Yaml::Tagged(_) => continue,
            };
            if key == "<<" {
                section.extend(merge_key_entries(entry).map_err(A::Error::custom)?);
            } else {
                section.insert(key, entry);
            }
        }
        Ok(Entry::Section(section))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, values: A) -> Result<Entry, A::Error> {
        Yaml::deserialize(SeqAccessDeserializer::new(values)).map(Entry::Value)
    }

    fn visit_str<E>(self, text: &str) -> Result<Entry, E> {
        Ok(Entry::Value(text.into()))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Entry, E> {
        Ok(Entry::Value(value.into()))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Entry, E> {
        Ok(Entry::Value(number.into()))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Entry, E> {
        Ok(Entry::Value(number.into()))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Entry, E> {
        Ok(Entry::Value(number.into()))
    }

    fn visit_unit<E>(self) -> Result<Entry, E> {
        Ok(Entry::Value(Yaml::Null))
    }

    /// Treats a file that contains only comments as a null value.
    fn visit_none<E>(self) -> Result<Entry, E> {
        Ok(Entry::Value(Yaml::Null))
    }
}

/// Returns the keys that YAML's merge key `<<` inserts, given its value `entry`: a mapping, or a list of mappings in
/// which earlier ones take precedence.
fn merge_key_entries(entry: Entry) -> Result<BTreeMap<String, Entry>, serde_yaml_ng::Error> {
    match entry {
        Entry::Section(keys) => Ok(keys),
        Entry::Value(Yaml::Sequence(list)) => {
            let mut all = BTreeMap::new();
            for section in list.into_iter().rev() {
                all.extend(merge_key_entries(Entry::deserialize(section)?)?);
            }
            Ok(all)
        }
        Entry::Value(_) => {
            Err(serde_yaml_ng::Error::custom("map merge requires map or sequence of maps as the value"))
        }
    }
}

/// The keys of a configuration file that have no effect, each with its section.
#[derive(Default)]
pub struct Unused {
    pub unknown: Vec<String>,
    /// The misplaced keys whose setting the file also has at its right place.
    pub overridden: Vec<String>,
}

/// One key of the configuration file with its value.
struct Setting {
    /// The key as it is written, after its section and a dot.
    path: String,
    flag_name: String,
    entry: Entry,
    is_misplaced: bool,
}

impl Setting {
    fn new(section: Option<&str>, path: String, key: &str, entry: Entry) -> Self {
        // Go matches keys case-insensitively.
        let key = key.to_lowercase();
        Self { path, flag_name: flag_name(section, &key), entry, is_misplaced: is_misplaced(section, &key) }
    }

    /// Returns whether the key has no value, as many have in a file that began as etcd's sample.
    fn is_blank(&self) -> bool {
        match &self.entry {
            Entry::Value(Yaml::Null) => true,
            Entry::Value(Yaml::String(text)) => text.is_empty(),
            Entry::Value(Yaml::Sequence(list)) => list.is_empty(),
            Entry::Value(_) | Entry::Section(_) => false,
        }
    }
}

/// Applies the configuration file `text` to `settings`. Returns the keys without an effect, which etcd silently
/// ignores.
pub fn read(
    text: &str,
    flags: &[&'static Flag<Settings>],
    settings: &mut Settings,
) -> Result<Unused, FileError> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    // Of several documents, etcd reads the first.
    let document = serde_yaml_ng::Deserializer::from_str(text).next();
    let options = match document.map(Entry::deserialize) {
        Some(Ok(Entry::Section(options))) => options,
        Some(Ok(Entry::Value(Yaml::Null))) | None => BTreeMap::new(),
        Some(Ok(Entry::Value(_))) => return Err(FileError::Yaml("the file has no keys".into())),
        Some(Err(error)) => return Err(FileError::Yaml(error.to_string())),
    };

    let mut all = Vec::new();
    for (key, entry) in options {
        let name = key.to_lowercase();
        match entry {
            Entry::Section(values) if SECTIONS.contains(&name.as_str()) => {
                collect_section(&name, &key, values, &mut all);
            }
            Entry::Value(value) if !value.is_null() && SECTIONS.contains(&name.as_str()) => {
                return Err(FileError::Kind { key, found: "a value", wanted: "struct" });
            }
            entry => all.push(Setting::new(None, key, &name, entry)),
        }
    }
    let unused = apply_all(&all, flags, settings)?;

    let config = &mut settings.config;
    // Only on the command line does the default of --initial-cluster conflict with discovery.
    if config.discovery.is_configured() && config.initial_cluster == INITIAL_CLUSTER_DEFAULT {
        config.initial_cluster.clear();
    }
    // Setting listen-client-urls without advertise-client-urls is an error only on the command line.
    if !config.given.contains("advertise-client-urls") {
        config.given.remove("listen-client-urls");
    }
    Ok(unused)
}

/// Adds the values of one section of the configuration file to `all`, recursing into the subsections of
/// `discovery-config`. `path` is the section's dotted key, for messages.
fn collect_section(section: &str, path: &str, values: BTreeMap<String, Entry>, all: &mut Vec<Setting>) {
    for (key, entry) in values {
        let path = format!("{path}.{key}");
        match entry {
            Entry::Section(values) if section == "discovery-config" => {
                collect_section(section, &path, values, all)
            }
            entry => all.push(Setting::new(Some(section), path, &key, entry)),
        }
    }
}

fn apply_all(
    all: &[Setting],
    flags: &[&'static Flag<Settings>],
    settings: &mut Settings,
) -> Result<Unused, FileError> {
    let mut unused = Unused::default();
    for setting in all {
        let mut known = flags.iter().copied().chain([&CLIENT_NAMES]);
        let Some(flag) = known.find(|flag| flag.name == setting.flag_name) else {
            unused.unknown.push(setting.path.clone());
            continue;
        };
        // A rival sets the same flag from the other kind of position: the right one, or a misplaced one.
        let has_rival = all.iter().any(|other| {
            other.flag_name == setting.flag_name
                && other.is_misplaced != setting.is_misplaced
                && !other.is_blank()
        });
        if has_rival && setting.is_misplaced {
            unused.overridden.push(setting.path.clone());
        } else if has_rival && setting.is_blank() {
            // A blank key would turn off what the misplaced one has turned on, such as the demand for certificates.
        } else {
            apply(setting, flag, settings)?;
        }
    }
    Ok(unused)
}

fn apply(setting: &Setting, flag: &Flag<Settings>, settings: &mut Settings) -> Result<(), FileError> {
    let key = setting.path.as_str();
    let text = match text_of(key, &setting.entry, flag)? {
        Some(text) => text,
        None if needs_a_value(flag) => String::new(),
        None => return Ok(()),
    };
    if means_default(flag, &text) {
        return Ok(());
    }
    settings.config.given.insert(flag.name);
    let why = match flag.name {
        _ if setting.is_misplaced => Some(WhyIgnored::Misplaced),
        // Only etcd 3.6 has this key.
        "experimental-peer-skip-client-san-verification" => Some(WhyIgnored::Misplaced),
        name => unlike_etcd::why_ignored(name),
    };
    if let Some(why) = why {
        unlike_etcd::note(settings, flag, key, &text, why);
    }
    flag.value.set(settings, &text).map_err(|why| match flag.value {
        Value::Ruled(_) => FileError::Rule(why.to_string()),
        _ if flag.name == "initial-cluster-state" => {
            FileError::Rule(format!("unexpected clusterState {text:?}"))
        }
        _ => FileError::Value { key: key.to_owned(), why: why.to_string() },
    })
}

/// Converts the YAML value of `key` into the text that `flag` would take on the command line. Returns `None` for a null
/// value, and an error if the value has the wrong type.
fn text_of(key: &str, entry: &Entry, flag: &Flag<Settings>) -> Result<Option<String>, FileError> {
    let wanted = match flag.value {
        Value::Bool(_) | Value::Ignored(Shape::Bool) | Value::Unsupported(Shape::Bool, _) => "bool",
        Value::Uint(_) | Value::Ignored(Shape::Uint) | Value::Unsupported(Shape::Uint, _) => "uint",
        Value::Int(_) | Value::Ignored(Shape::Int) | Value::Unsupported(Shape::Int, _) => "int",
        Value::Duration(_) | Value::Ignored(Shape::Duration) | Value::Unsupported(Shape::Duration, _) => {
            "time.Duration"
        }
        Value::List(_) => "[]string",
        Value::Text(_) | Value::Urls(_) | Value::Origins(_) | Value::Choice(..) | Value::Ruled(_) => "string",
        Value::Ignored(Shape::Text | Shape::Anything)
        | Value::Unsupported(Shape::Text | Shape::Anything, _) => "string",
    };
    let wrong_type = |found| FileError::Kind { key: key.to_owned(), found, wanted };
    let Entry::Value(value) = entry else { return Err(wrong_type("object")) };
    match (value, wanted) {
        (Yaml::Null, _) => Ok(None),
        (Yaml::Bool(value), "bool") => Ok(Some(value.to_string())),
        (Yaml::String(text), "bool") if let Some(value) = yaml_1_1_bool(text) => Ok(Some(value.to_string())),
        (Yaml::String(text), "uint" | "int") if let Some(number) = yaml_1_1_number(text) => {
            Ok(Some(number.to_string()))
        }
        (Yaml::String(text), "uint" | "int") if let Some(bytes) = size::without_unit(flag.name, text) => {
            Ok(Some(bytes))
        }
        (Yaml::Number(number), "uint" | "int") => Ok(Some(match number.as_f64() {
            Some(whole) if number.is_f64() && whole.fract() == 0.0 => format!("{whole}"),
            _ => number.to_string(),
        })),
        // In a file, a duration without a unit is in nanoseconds, as in Go.
        (Yaml::Number(number), "time.Duration") => Ok(Some(format!("{number}ns"))),
        (Yaml::String(text), "string" | "[]string" | "time.Duration") => Ok(Some(text.clone())),
        (Yaml::Sequence(words), "[]string") => {
            let mut texts = Vec::new();
            for word in words {
                let Some(text) = word.as_str() else { return Err(wrong_type("number")) };
                texts.push(text);
            }
            Ok(Some(texts.join(",")))
        }
        (Yaml::Bool(_), _) => Err(wrong_type("bool")),
        (Yaml::Number(_), _) => Err(wrong_type("number")),
        (Yaml::String(_), _) => Err(wrong_type("string")),
        (Yaml::Sequence(_), _) => Err(wrong_type("array")),
        (Yaml::Mapping(_) | Yaml::Tagged(_), _) => Err(wrong_type("object")),
    }
}

/// Parses the booleans that only YAML 1.1 has, such as `yes` and `off`. etcd reads its configuration file as YAML 1.1.
fn yaml_1_1_bool(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "y" | "yes" | "on" => Some(true),
        "n" | "no" | "off" => Some(false),
        _ => None,
    }
}

/// Parses the integer forms that only YAML 1.1 has: underscores as in `1_000`, and octal as in `010` for 8.
fn yaml_1_1_number(text: &str) -> Option<i64> {
    let digits = text.replace('_', "");
    match digits.strip_prefix('0') {
        Some(octal) if !octal.is_empty() => i64::from_str_radix(octal, 8).ok(),
        _ if digits != text => digits.parse().ok(),
        _ => None,
    }
}
