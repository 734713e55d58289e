//! The commands `gateway` and `grpc-proxy` and their flags, as tables for the command-line parser, the help and shell
//! completion.

use crate::cli::{
    gnu_flags::{Flag, Kind},
    tree::{Command, Program, group, leaf},
};

/// Identifies the proxy to start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// `gateway start`: a TCP proxy that forwards client connections to the members.
    Gateway,
    /// `grpc-proxy start`: a proxy that serves the gRPC API and sends its own gRPC requests to the members.
    GrpcProxy,
}

const LISTEN: Flag =
    Flag::new("listen-addr", Kind::Text, "127.0.0.1:23790", "Address to listen on for clients");
const SRV: Flag =
    Flag::new("discovery-srv", Kind::Text, "", "Domain to query for SRV records that list the endpoints");
const SRV_NAME: Flag =
    Flag::new("discovery-srv-name", Kind::Text, "", "Service name suffix for the SRV query");
const INSECURE_DISCOVERY: Flag =
    Flag::switch("insecure-discovery", "Accept non-TLS endpoints from SRV records");
const ENDPOINTS: Flag =
    Flag::new("endpoints", Kind::List, "127.0.0.1:2379", "Comma-separated endpoints of the cluster");

const GATEWAY: &[Flag] = &[
    LISTEN,
    SRV,
    SRV_NAME,
    INSECURE_DISCOVERY,
    ENDPOINTS,
    Flag::new("retry-delay", Kind::Duration, "1m0s", "Delay before retrying an unreachable endpoint"),
    Flag::new("trusted-ca-file", Kind::Text, "", "Accepted for compatibility; has no effect, as in etcd"),
];

const GRPC_PROXY: &[Flag] = &[
    LISTEN,
    SRV,
    SRV_NAME,
    INSECURE_DISCOVERY,
    ENDPOINTS,
    Flag::new(
        "endpoints-auto-sync-interval",
        Kind::Duration,
        "0s",
        "Interval for syncing the endpoints with the member list; 0 disables it",
    ),
    Flag::new(
        "dial-keepalive-time",
        Kind::Duration,
        "0s",
        "Idle time before a keepalive ping is sent to a member; 0 disables it",
    ),
    Flag::new("dial-keepalive-timeout", Kind::Duration, "20s", "Timeout for a keepalive ping to a member"),
    Flag::switch("permit-without-stream", "Send keepalive pings to members even without active streams"),
    Flag::new("advertise-client-url", Kind::Text, "127.0.0.1:23790", "Address to advertise to clients"),
    Flag::new("resolver-prefix", Kind::Text, "", "Key prefix under which proxies register their endpoints"),
    Flag::new("resolver-ttl", Kind::Int, "0", "TTL of this proxy's registration, in seconds"),
    Flag::new("namespace", Kind::Text, "", "Prefix added to all client keys, and stripped from responses"),
    Flag::new("metrics-addr", Kind::Text, "", "Additional URL that serves metrics and health"),
    Flag::new("data-dir", Kind::Text, "default.proxy", "Directory for the --auto-tls certificate"),
    Flag::new("max-send-bytes", Kind::Int, "1572864", "Maximum request size in bytes"),
    Flag::new(
        "max-recv-bytes",
        Kind::Int,
        "2147483647",
        "Maximum size of a response from the cluster, in bytes",
    ),
    Flag::new(
        "grpc-keepalive-min-time",
        Kind::Duration,
        "5s",
        "Minimum interval between a client's keepalive pings",
    ),
    Flag::new(
        "grpc-keepalive-interval",
        Kind::Duration,
        "2h0m0s",
        "Interval of keepalive pings to clients; 0 disables them",
    ),
    Flag::new("grpc-keepalive-timeout", Kind::Duration, "20s", "Timeout for a keepalive ping to a client"),
    Flag::new(
        "max-concurrent-streams",
        Kind::Int,
        "4294967295",
        "Maximum concurrent streams per client connection",
    ),
    Flag::new("cert", Kind::Text, "", "TLS client certificate file for connections to the cluster"),
    Flag::new("key", Kind::Text, "", "Private key file for --cert"),
    Flag::new("cacert", Kind::Text, "", "CA bundle for verifying the members' certificates"),
    Flag::switch(
        "insecure-skip-tls-verify",
        "Skip verification of the members' certificates (for tests only)",
    ),
    Flag::new("cert-file", Kind::Text, "", "TLS server certificate file for client connections"),
    Flag::new("key-file", Kind::Text, "", "Private key file for --cert-file"),
    Flag::new(
        "trusted-ca-file",
        Kind::Text,
        "",
        "CA bundle for verifying client certificates; makes them required",
    ),
    Flag::new("client-crl-file", Kind::Text, "", "Certificate revocation list (CRL) for client certificates"),
    Flag::switch("auto-tls", "Generate a self-signed certificate for client connections"),
    Flag::new(
        "self-signed-cert-validity",
        Kind::Int,
        "1",
        "Validity of the self-signed certificate, in years",
    ),
    Flag::new(
        "listen-cipher-suites",
        Kind::List,
        "",
        "Allowed TLS 1.2 cipher suites, by their Go names; all by default",
    ),
    Flag::new("tls-min-version", Kind::Text, "TLS1.2", "Minimum TLS version: TLS1.2 or TLS1.3"),
    Flag::new("tls-max-version", Kind::Text, "", "Maximum TLS version: TLS1.2 or TLS1.3"),
    Flag::switch("debug", "Enable debug logging"),
    Flag::switch("enable-pprof", "Serve profiles for `go tool pprof` under /debug/pprof/"),
    Flag::switch(
        "experimental-serializable-ordering",
        "Never respond to a read with a lower revision than an earlier response had",
    ),
    Flag::new(
        "experimental-leasing-prefix",
        Kind::Text,
        "",
        "Key prefix for leasing, which serves linearizable reads of single keys from the proxy",
    ),
    Flag::switch("experimental-enable-grpc-logging", "Log every gRPC request and response"),
];

static ROOT: Command<Action> = Command {
    name: "etcd",
    form: "",
    about: "etcd server",
    more: "",
    flags: &[],
    shared: &[],
    children: &[
        group(
            "gateway",
            "Forwards TCP connections to the members of a cluster",
            &[],
            &[leaf("start", "", "Start the gateway", GATEWAY, Action::Gateway)],
        ),
        group(
            "grpc-proxy",
            "Proxies the gRPC API, coalescing client requests to reduce the load on the cluster",
            &[],
            &[leaf("start", "", "Start the proxy", GRPC_PROXY, Action::GrpcProxy)],
        ),
    ],
    action: None,
};

/// The subcommands of the `etcd` binary: `gateway` and `grpc-proxy`.
pub const PROGRAM: Program<Action> = Program { root: &ROOT };
