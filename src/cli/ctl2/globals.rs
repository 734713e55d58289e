//! Builds the client of the v2 commands from etcdctl's global flags and their `ETCDCTL_*` environment variables. A flag
//! takes precedence over its variable.

use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::Deserialize;
use tokio::time::Instant;

use super::{
    client::{Client, Error, Options, Request, Response, decode},
    errors::{SERVER_ERROR, report_bare, report_detailed, report_labelled},
    http::{Endpoint, Transport},
    line::Call,
    tree::DEFAULT_ENDPOINTS,
};
use crate::{
    cli::{
        endpoints,
        fail::{Exit, Failure},
        prompt, words,
    },
    server::{net::Security, settings::TlsFiles},
};

/// The upper limit on the timeout for opening a connection to an endpoint.
pub const DIAL_MAX: Duration = Duration::from_secs(30);

pub const MEMBERS: &str = "/v2/members";

/// A member, as the v2 API lists it.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Member {
    pub id: String,
    pub name: String,
    #[serde(rename = "peerURLs")]
    pub peer_urls: Vec<String>,
    #[serde(rename = "clientURLs")]
    pub client_urls: Vec<String>,
}

/// Decodes the member list from the response to a request for [`MEMBERS`].
pub fn decode_members(response: &Response) -> Result<Vec<Member>, Error> {
    #[derive(Deserialize)]
    struct Members {
        members: Option<Vec<Member>>,
    }
    match response.status() {
        StatusCode::OK => Ok(decode::<Members>(response)?.members.unwrap_or_default()),
        status => Err(Error::Status(status)),
    }
}

/// A v2 client whose requests share the time budget of `--total-timeout`. Only time spent in requests counts, not time
/// at a password prompt.
pub struct Session {
    pub client: Client,
    remaining_time: Duration,
}

impl Session {
    pub async fn send(&mut self, request: &Request) -> Result<Response, Error> {
        let start = Instant::now();
        let response = self.client.send_within(self.remaining_time, request).await;
        self.remaining_time = self.remaining_time.saturating_sub(start.elapsed());
        response
    }

    pub async fn members(&mut self) -> Result<Vec<Member>, Error> {
        let response = self.send(&Request::new(Method::GET, MEMBERS)).await?;
        decode_members(&response)
    }
}

/// Splits `text` of the form `name:password`. If it has no colon, prompts for the password with `question`.
pub fn name_and_password(text: &str, question: &str) -> Result<(String, String), Failure> {
    match text.split_once(':') {
        Some((name, password)) => Ok((name.into(), password.into())),
        None => Ok((text.into(), prompt_password(question)?)),
    }
}

/// Prompts for a password, and trims the surrounding white space, as etcdctl does.
pub fn prompt_password(question: &str) -> Result<String, Failure> {
    Ok(prompt::password(question)?.trim().to_owned())
}

impl Call {
    /// Returns the value of the global flag `name`, or else of its environment variable. Returns `None` if both are
    /// unset or empty.
    fn setting(&self, name: &str) -> Option<String> {
        let text = self.global.text(name);
        if self.global.is_given(name) && !text.is_empty() {
            return Some(text.to_owned());
        }
        variable(name)
    }

    fn accepts_insecure_discovery(&self) -> bool {
        self.global.is_on("insecure-discovery") || variable("insecure-discovery").is_some()
    }

    async fn endpoints(&self) -> Result<Vec<Endpoint>, String> {
        let domain = self.setting("discovery-srv").unwrap_or_default();
        let suffix = self.setting("discovery-srv-name").unwrap_or_default();
        let mut urls = endpoints::discover(&domain, &suffix, self.accepts_insecure_discovery()).await?;
        if urls.is_empty() {
            let given = ["endpoints", "endpoint", "peers"].into_iter().find_map(|name| self.setting(name));
            let list = given.as_deref().unwrap_or(DEFAULT_ENDPOINTS);
            urls = list.split(',').map(String::from).collect();
        }
        urls.iter().map(|url| Endpoint::parse(url)).collect()
    }

    pub fn transport(&self) -> Result<Transport, String> {
        let cert = self.setting("cert-file").unwrap_or_default();
        let key = self.setting("key-file").unwrap_or_default();
        let trusted_ca = self.setting("ca-file").unwrap_or_default();
        let domain = self.setting("discovery-srv").unwrap_or_default();
        // Members found by DNS discovery must have certificates for the discovery domain.
        let server_name = if self.accepts_insecure_discovery() { String::new() } else { domain };
        let files = TlsFiles { cert, key, trusted_ca, server_name, ..TlsFiles::default() };
        let dial_timeout = match self.global.duration("total-timeout") {
            Duration::ZERO => DIAL_MAX,
            total => total.min(DIAL_MAX),
        };
        Ok(Transport { security: Security::of_files(files, false)?, dial_timeout })
    }

    /// Creates a client for the endpoints given by flags, environment variables or DNS discovery, without syncing them
    /// with the member list.
    pub async fn client(&self) -> Result<Client, Failure> {
        let endpoints = self.endpoints().await.map_err(report_bare)?;
        let transport = self.transport().map_err(report_bare)?;
        let user = match self.setting("username") {
            Some(text) => Some(name_and_password(&text, "Password: ")?),
            None => None,
        };
        let options = Options {
            transport,
            user: user.filter(|(name, _)| !name.is_empty()),
            header_timeout: self.global.duration("timeout"),
            debug: self.global.is_on("debug"),
        };
        Ok(Client::new(endpoints, options))
    }

    /// Creates the session for a v2 command. Unless `--no-sync` is given, it replaces the configured endpoints with the
    /// client URLs that the members advertise.
    pub async fn connect(&self) -> Result<Session, Failure> {
        let mut client = self.client().await?;
        if !self.global.is_on("no-sync") {
            self.debug(format_args!("start to sync cluster using endpoints({})", client.endpoints(",")));
            client = self.sync(client).await?;
            self.debug(format_args!("got endpoints({}) after sync", client.endpoints(",")));
        }
        self.debug_endpoints(&client);
        Ok(Session { client, remaining_time: self.global.duration("total-timeout") })
    }

    /// Replaces the endpoints of `client` with the members' advertised client URLs. If the endpoints are reachable but
    /// return no usable member list, they are kept, because the command's own request then gives a more helpful error.
    async fn sync(&self, client: Client) -> Result<Client, Failure> {
        let mut session = Session { client, remaining_time: self.global.duration("total-timeout") };
        let members = match session.members().await {
            Ok(members) => members,
            Err(error) if error.is_unreachable() => return Err(report_detailed(Exit::BadConnection, &error)),
            Err(_) => return Ok(session.client),
        };
        let urls = members.iter().flat_map(|member| &member.client_urls);
        match urls.map(|url| Endpoint::parse(url)).collect::<Result<Vec<_>, _>>() {
            Ok(endpoints) if endpoints.is_empty() => {
                diag!("etcd cluster has no published client endpoints.");
                let given = session.client.endpoints(",");
                diag!("Try '--no-sync' if you want to access non-published client endpoints({given}).");
                Err(report_labelled(SERVER_ERROR, "client: no endpoints available"))
            }
            Ok(endpoints) => Ok(session.client.with_endpoints(endpoints)),
            Err(_) => Ok(session.client),
        }
    }

    pub fn debug_endpoints(&self, client: &Client) {
        self.debug(format_args!("Cluster-Endpoints: {}", client.endpoints(", ")));
    }

    fn debug(&self, line: std::fmt::Arguments<'_>) {
        if self.global.is_on("debug") {
            diag!("{line}");
        }
    }
}

/// Returns the value of the `ETCDCTL_*` environment variable for `flag`, or `None` if it is unset or empty.
fn variable(flag: &str) -> Option<String> {
    let name = format!("ETCDCTL_{}", flag.to_uppercase().replace('-', "_"));
    std::env::var_os(name).map(words::text).filter(|text| !text.is_empty())
}
