//! The v2 command `cluster-health`. It lists the members, requests `/health` from each of them, and reports whether the
//! cluster is healthy, degraded or unavailable.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use tokio::time::{sleep, timeout};

use super::{
    client::Request,
    errors::{NOT_HEALTHY, SERVER_ERROR, report_keys_error, report_labelled},
    globals::{MEMBERS, Member, decode_members},
    http::{self, Endpoint, Form, Transport},
    line::Call,
};
use crate::cli::{
    emit,
    fail::{Failure, Outcome},
};

/// The pause between two health checks of `cluster-health --forever`.
const PERIOD: Duration = Duration::from_secs(10);
/// The timeout for a member's response to `/health`. etcdctl has none, and waits forever for a frozen member.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

pub async fn cluster_health(call: &Call) -> Outcome {
    let transport = call.transport().map_err(|error| report_labelled(SERVER_ERROR, error))?;
    let client = call.client().await?;
    call.debug_endpoints(&client);
    let listed = client.send(&Request::new(Method::GET, MEMBERS)).await;
    let members = match listed.and_then(|response| decode_members(&response)) {
        Ok(members) => members,
        Err(error) => {
            print_line("cluster may be unhealthy: failed to list members".into())?;
            return Err(report_keys_error(error));
        }
    };

    loop {
        let mut healthy = 0;
        for member in &members {
            if check(&transport, member).await? {
                healthy += 1;
            }
        }
        let all_healthy = healthy == members.len();
        let state = match healthy {
            _ if all_healthy => "healthy",
            0 => "unavailable",
            _ => "degraded",
        };
        print_line(format!("cluster is {state}"))?;
        if !call.flags.is_on("forever") {
            return if all_healthy { Ok(()) } else { Err(Failure::silent(NOT_HEALTHY)) };
        }
        print_line("\nnext check after 10 second...\n".into())?;
        sleep(PERIOD).await;
    }
}

fn print_line(line: String) -> Outcome {
    emit((line + "\n").into())
}

/// Prints and returns whether a member is healthy. The first of the member's client URLs that responds determines the
/// result.
async fn check(transport: &Transport, member: &Member) -> Result<bool, Failure> {
    let Member { id, client_urls, .. } = member;
    for url in client_urls {
        match is_healthy(transport, url).await {
            Ok(healthy) => {
                let state = if healthy { "healthy" } else { "unhealthy" };
                print_line(format!("member {id} is {state}: got {state} result from {url}"))?;
                return Ok(healthy);
            }
            Err(error) => print_line(format!("failed to check the health of member {id} on {url}: {error}"))?,
        }
    }
    if client_urls.is_empty() {
        print_line(format!("member {id} is unreachable: no available published client urls"))?;
    } else {
        print_line(format!("member {id} is unreachable: [{}] are all unreachable", client_urls.join(" ")))?;
    }
    Ok(false)
}

async fn is_healthy(transport: &Transport, url: &str) -> Result<bool, String> {
    let url = Endpoint::parse(url)?.join("/health", &Form::new());
    let get = async {
        let response = transport.send(&Method::GET, &url, None, None).await?;
        http::read(response).await
    };
    let result = match timeout(CHECK_TIMEOUT, get).await {
        Ok(result) => result,
        Err(_) => Err(http::Error::Other("i/o timeout".into())),
    };
    let response = result.map_err(|error| format!("Get \"{url}\": {error}"))?;
    let page: Value = serde_json::from_slice(response.body())
        .map_err(|_| format!("the response has the status {} and no JSON", response.status()))?;
    // etcdctl also accepts a JSON boolean.
    Ok(page["health"] == "true" || page["health"] == true)
}
