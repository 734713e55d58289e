//! The contents of the files that `kontiki init` writes beside the certificates: a member's configuration file, and the
//! administrator's variables and script.

use std::path::{Path, PathBuf};

use serde::Deserialize;

use super::address::MemberAddress;

/// What later commands read back from a member's configuration file.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct MemberUrls {
    pub name: String,
    pub advertise_client_urls: String,
    pub initial_advertise_peer_urls: String,
    #[serde(default)]
    data_dir: PathBuf,
    #[serde(default)]
    peer_transport_security: Security,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
struct Security {
    cert_file: PathBuf,
}

impl MemberUrls {
    pub fn of(member: &MemberAddress) -> Self {
        Self {
            name: member.name.clone(),
            advertise_client_urls: member.client_url(),
            initial_advertise_peer_urls: member.peer_url(),
            data_dir: PathBuf::new(),
            peer_transport_security: Security::default(),
        }
    }

    /// Returns the `--config-dir` that the member was written with, if its file still shows that.
    pub fn config_parent(&self) -> Option<&Path> {
        self.parent_of(self.peer_transport_security.cert_file.parent()?)
    }

    /// The same for `--data-dir`.
    pub fn data_parent(&self) -> Option<&Path> {
        self.parent_of(&self.data_dir)
    }

    fn parent_of<'p>(&self, folder: &'p Path) -> Option<&'p Path> {
        if folder.is_absolute() && folder.ends_with(&self.name) { folder.parent() } else { None }
    }
}

/// How a member first meets its cluster.
pub enum Bootstrap {
    New { token: String },
    Existing,
}

/// The settings in a member's configuration file.
pub struct Configuration<'a> {
    pub member: &'a MemberAddress,
    /// Where the member's folder is on its machine. etcd resolves a relative path from its working directory.
    pub folder: &'a Path,
    pub data_dir: &'a Path,
    pub cluster: &'a [MemberUrls],
    pub bootstrap: &'a Bootstrap,
}

impl Configuration<'_> {
    pub fn text(&self) -> String {
        let member = self.member;
        let mut cluster = Vec::new();
        for other in self.cluster {
            for url in other.initial_advertise_peer_urls.split(',') {
                cluster.push(format!("{}={url}", other.name));
            }
        }

        let mut lines = vec![
            "# For Kontiki and for etcd. With this file, both ignore all flags and ETCD_ variables."
                .to_owned(),
            setting("name", &member.name),
            setting("data-dir", &self.data_dir.to_string_lossy()),
            setting("listen-client-urls", &member.listen_url(member.client_port)),
            setting("advertise-client-urls", &member.client_url()),
            setting("listen-peer-urls", &member.listen_url(member.peer_port)),
            setting("initial-advertise-peer-urls", &member.peer_url()),
            setting("initial-cluster", &cluster.join(",")),
            match self.bootstrap {
                Bootstrap::New { token } => setting("initial-cluster-token", token),
                Bootstrap::Existing => setting("initial-cluster-state", "existing"),
            },
        ];
        for (side, identity) in [("client", "server"), ("peer", "peer")] {
            lines.push(format!("{side}-transport-security:"));
            lines.push(setting("  cert-file", &self.path_of(&format!("{identity}.pem"))));
            lines.push(setting("  key-file", &self.path_of(&format!("{identity}.key"))));
            lines.push(setting("  trusted-ca-file", &self.path_of(&format!("{side}-ca.pem"))));
            lines.push("  client-cert-auth: true".to_owned());
        }
        lines.join("\n") + "\n"
    }

    /// Returns the path that `file` in the member's folder has on the member's machine.
    fn path_of(&self, file: &str) -> String {
        self.folder.join(file).to_string_lossy().into_owned()
    }
}

/// Returns a line of YAML. A string of JSON is one of YAML, too.
fn setting(key: &str, value: &str) -> String {
    format!("{key}: {}", serde_json::Value::from(value))
}

/// Returns `path` as one word of a shell command.
pub fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    if text.chars().all(|letter| letter.is_ascii_alphanumeric() || "@%+:,./_-".contains(letter)) {
        return text.into_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns the file `env`, which points `etcdctl` to `members`, with the certificate beside the file, or else in
/// `folder`.
pub fn variables(folder: &Path, members: &[MemberUrls]) -> String {
    let endpoints: Vec<&str> = members.iter().map(|member| member.advertise_client_urls.as_str()).collect();
    let endpoints_word = shell_word(Path::new(&endpoints.join(",")));
    include_str!("env.sh").replace("@ENDPOINTS@", &endpoints_word).replace("@FOLDER@", &shell_word(folder))
}

/// Returns the script `enable-auth`. `program` is this binary, for a machine that has no client on its `PATH`.
pub fn enable_auth_script(program: &Path) -> String {
    include_str!("enable-auth.sh").replace("PROGRAM", &shell_word(program))
}
