//! Examines one endpoint for `ctl doctor`: connects, logs in, and fetches the problem list. If one of these steps
//! fails, it says which, why, and what to do.

use tonic::Code;

use crate::{
    cli::ctl::{
        client::{CallError, Client, Retry},
        globals::Settings,
        log::Logger,
    },
    error::Refusal,
    go,
    server::net::diagnose::{DialFailure, FailedStep},
    wire::kontikipb as pb,
};

/// The step at which the examination of an endpoint has failed.
pub struct Obstacle {
    /// `name`, `connection`, `certificate`, `login`, `request` or `cluster`.
    pub step: &'static str,
    /// What has gone wrong, as a sentence.
    pub summary: String,
    pub advice: &'static str,
    /// Whether the server works, and merely has no problem list.
    pub is_unsupported: bool,
}

/// What `doctor` has learned at one endpoint.
pub struct Examination {
    pub endpoint: String,
    /// The member's overview. If there is an obstacle too, it has only what needs no login.
    pub overview: Option<pb::OverviewResponse>,
    pub obstacle: Option<Obstacle>,
}

impl Examination {
    /// Returns the examination of an endpoint that gave no overview because of `obstacle`.
    fn failed(endpoint: &str, obstacle: Obstacle) -> Self {
        Self { endpoint: endpoint.into(), overview: None, obstacle: Some(obstacle) }
    }
}

/// Examines `endpoint`. `certificate` is the path in `--cert`, or empty.
pub async fn examine(settings: &Settings, endpoint: &str, certificate: &str) -> Examination {
    if let Err(failure) = settings.security.diagnose(endpoint, settings.dial_timeout).await {
        return Examination::failed(endpoint, of_connection(failure, certificate));
    }

    // The members may not accept each other's tokens, so each endpoint gets a login of its own.
    let client = Client::open_eager(settings, endpoint, Logger::Silent);
    // After a failed login, the member still shows what needs no login.
    let login = client.log_in().await;
    let request = pb::OverviewRequest::default();
    let overview = match client.call(Some(settings.command_timeout), Retry::Once, request).await {
        Ok(overview) => overview,
        Err(error) => return Examination::failed(endpoint, of_request(&error, settings)),
    };
    let obstacle = if overview.restricted { Some(of_login(login.err(), &overview)) } else { None };
    Examination { endpoint: endpoint.into(), overview: Some(overview), obstacle }
}

fn of_connection(failure: DialFailure, certificate: &str) -> Obstacle {
    let error = failure.error;
    let (step, summary, advice) = match failure.step {
        FailedStep::Name => (
            "name",
            format!("The host name does not resolve ({error})."),
            "Correct the name in --endpoints, or this machine's name servers.",
        ),
        FailedStep::Connection => (
            "connection",
            format!("No connection was established ({error})."),
            "If the member is down, start it. If it runs, it may hang, listen at another address, or be behind a firewall.",
        ),
        FailedStep::Protocol => (
            "connection",
            format!("The two sides don't agree on TLS ({error})."),
            "Use the scheme of the member's --listen-client-urls in --endpoints: https with TLS, and http without.",
        ),
        FailedStep::ServerCertificate => (
            "certificate",
            format!("This client rejects the server's certificate, the member's --cert-file ({error})."),
            "Give its CA with --cacert, and an endpoint that it names. If it has expired, replace the member's file.",
        ),
        FailedStep::ClientCertificate => (
            "certificate",
            match certificate {
                "" => format!("The member demands a client certificate, and none was given ({error})."),
                path => format!("The member rejects this client's certificate, {path} ({error})."),
            },
            "Give --cert and --key of an unexpired certificate from a CA in the member's --trusted-ca-file. If this is \
             one, the member's clock is wrong.",
        ),
    };
    Obstacle { step, summary, advice, is_unsupported: false }
}

fn of_request(error: &CallError, settings: &Settings) -> Obstacle {
    let (summary, advice) = match error.code() {
        Code::Unimplemented => (
            "The server has no problem list: it is etcd, an older Kontiki or a proxy.".to_owned(),
            "Give --endpoints a member that runs a current Kontiki.",
        ),
        Code::DeadlineExceeded => (
            format!(
                "The member accepts connections, but did not respond within {}.",
                go::format_duration(settings.command_timeout)
            ),
            "Its process is frozen, or it is still opening or repairing its data. Its log says which.",
        ),
        _ => (
            format!("The request for the problem list failed ({error})."),
            "The member's log may have the cause.",
        ),
    };
    Obstacle { step: "request", summary, advice, is_unsupported: error.code() == Code::Unimplemented }
}

/// Explains why the member has shown only what needs no login. `login` is the error of the login, if that has failed.
fn of_login(login: Option<CallError>, overview: &pb::OverviewResponse) -> Obstacle {
    const IN_THE_LOG: &str = "The member's log has each problem in full.";
    let (summary, advice) = match login {
        _ if overview.is_starting => {
            ("The member is still starting, and can't check who asks.".to_owned(), IN_THE_LOG)
        }
        Some(error) if error.is_refusal(Refusal::AuthFailed) => {
            (format!("The login was refused ({error})."), "Correct the name or the password in --user.")
        }
        Some(_) if overview.leader_id == 0 => (
            "No password can be checked without a quorum, and this member has no leader.".to_owned(),
            "A client certificate of a user with the role root needs no quorum. The member's log also has each problem in full.",
        ),
        Some(error) => (format!("The login failed ({error})."), IN_THE_LOG),
        None => (
            "Authentication is on, and the whole list needs the role root.".to_owned(),
            "Give --user or --cert of a user with that role.",
        ),
    };
    Obstacle { step: "login", summary, advice, is_unsupported: false }
}
