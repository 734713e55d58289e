//! The commands and flags of `kontiki init` and `kontiki cert`. The command-line parser, the help and shell completion
//! all use these tables.

use crate::cli::{
    gnu_flags::{Flag, Kind},
    tree::{self, Program, group, leaf},
};

/// Identifies the command to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Init,
    Client,
    Member,
    Renew,
    RotateCa,
}

type Command = tree::Command<Action>;

const DIR: Flag = Flag::new("dir", Kind::Text, "cluster", "Directory with the cluster's CAs and folders");

const DAYS: Flag = Flag::new("days", Kind::Int, "1825", "Days for which a certificate is valid");

const CONFIG_DIR: Flag = Flag::new(
    "config-dir",
    Kind::Text,
    "",
    "Directory into which a member's folder is copied on its machine; by default the other members', or /etc/kontiki",
);

const DATA_DIR: Flag = Flag::new(
    "data-dir",
    Kind::Text,
    "",
    "Directory that gets a member's data directory on its machine; by default the other members', or /var/lib/etcd",
);

const ADDRESSES: &str = "A member is NAME=HOST, NAME=HOST:CLIENT_PORT or NAME=HOST:CLIENT_PORT:PEER_PORT.\n\
    HOST is an IP address or a DNS name. The client port is 2379, and the peer port follows it.\n\
    Further hosts after commas go into the member's certificates, as in m1=db1.example.com,10.0.0.1.\n\
    A member on a loopback address runs from --dir, and keeps its data there.";

const CERT: &[Command] = &[
    leaf(
        "client",
        "<user>",
        "Writes a folder with a certificate for a client, which logs in as this user",
        &[DAYS],
        Action::Client,
    ),
    Command {
        more: ADDRESSES,
        ..leaf(
            "member",
            "<name=host>",
            "Writes the folder of a member that is to join the cluster",
            &[CONFIG_DIR, DATA_DIR, DAYS],
            Action::Member,
        )
    },
    Command {
        more: "Without names, renews the certificates of all members and clients, and root's. The keys stay.",
        ..leaf(
            "renew",
            "[member or user]...",
            "Renews certificates, even expired ones",
            &[Flag::new(
                "days",
                Kind::Int,
                "0",
                "Days for which a certificate is valid, if not as long as before",
            )],
            Action::Renew,
        )
    },
    Command {
        more: "trust creates a new CA, and adds it to the CA files. issue replaces all keys and certificates.\n\
               retire removes the old CA from the CA files.\n\
               The changed files must be on all machines before the next step. A step can be repeated.",
        ..leaf(
            "rotate-ca",
            "<peer|client> <trust|issue|retire>",
            "Replaces the CA of the peers or the clients, in three steps",
            &[],
            Action::RotateCa,
        )
    },
];

const COMMANDS: &[Command] = &[
    Command {
        more: ADDRESSES,
        ..leaf(
            "init",
            "<name=host>...",
            "Writes the certificates and configuration files of a new cluster with TLS",
            &[CONFIG_DIR, DATA_DIR, DAYS, DIR],
            Action::Init,
        )
    },
    group("cert", "Issues and renews the certificates of a cluster from kontiki init", &[DIR], CERT),
];

static ROOT: Command = group("kontiki", "", &[], COMMANDS);

/// The command tree of `kontiki init` and `kontiki cert`.
pub const PROGRAM: Program<Action> = Program { root: &ROOT };
