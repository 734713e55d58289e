//! The v2 commands `member list`, `member add`, `member remove` and `member update`, which call `/v2/members`.

use std::io::Write as _;

use hyper::{Method, StatusCode};
use serde_json::json;

use super::{
    client::{Error, Request, Response, decode, decode_error_response},
    errors::report_bare,
    globals::{MEMBERS, Member, Session},
    line::Call,
};
use crate::{
    cli::{
        emit,
        fail::{Exit, Failure, Outcome},
    },
    go,
    membership::urls,
};

pub async fn list(call: &Call) -> Outcome {
    if !call.flags.args.is_empty() {
        return Err(report_bare("No arguments accepted"));
    }
    let mut session = call.connect().await?;
    let members = session.members().await.map_err(report_bare)?;
    let request = Request::new(Method::GET, format!("{MEMBERS}/leader"));
    let leader: Member = send(&mut session, &request, &[])
        .await
        .and_then(|response| decode(&response))
        .map_err(|error| report_bare(format_args!("Failed to get leader:  {error}")))?;

    let mut lines = String::new();
    for Member { id, name, peer_urls, client_urls } in &members {
        let peer_urls = peer_urls.join(",");
        let client_urls = client_urls.join(",");
        let is_leader = *id == leader.id;
        let line = if name.is_empty() {
            format!("{id}[unstarted]: peerURLs={peer_urls}\n")
        } else {
            format!("{id}: name={name} peerURLs={peer_urls} clientURLs={client_urls} isLeader={is_leader}\n")
        };
        lines.push_str(&line);
    }
    emit(lines.into())
}

pub async fn add(call: &Call) -> Outcome {
    let [name, url] = &call.flags.args[..] else {
        return Err(report_bare("Provide a name and a single member peerURL"));
    };
    let mut session = call.connect().await?;
    let request = with_peer_urls(Request::new(Method::POST, MEMBERS), std::slice::from_ref(url))?;
    let response = send(&mut session, &request, &[StatusCode::CONFLICT]).await.map_err(report_bare)?;
    let added: Member = decode(&response).map_err(report_bare)?;
    emit(format!("Added member named {name} with ID {} to cluster\n", added.id).into())?;

    let mut cluster = Vec::new();
    for member in session.members().await.map_err(report_bare)? {
        let name = if member.id == added.id { name } else { &member.name };
        cluster.extend(member.peer_urls.iter().map(|url| format!("{name}={url}")));
    }
    let name = go::quote(name.as_bytes());
    let cluster = go::quote(cluster.join(",").as_bytes());
    emit(
        format!(
            "\nETCD_NAME={name}\nETCD_INITIAL_CLUSTER={cluster}\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
        )
        .into(),
    )
}

pub async fn remove(call: &Call) -> Outcome {
    let [id] = &call.flags.args[..] else { return Err(report_bare("Provide a single member ID")) };
    let mut session = call.connect().await?;
    let members = session.members().await.map_err(|error| {
        report_bare(format_args!("Error while verifying ID against known members: {error}"))
    })?;
    for Member { name, id, .. } in members.iter().filter(|member| member.name == *id) {
        diag!(
            "Found a member named {name}; if this is correct, please use its ID, eg:\n\tetcdctl member remove {id}"
        );
    }
    if !members.iter().any(|member| member.id == *id) {
        return Err(report_bare(format_args!("Couldn't find a member in the cluster with an ID of {id}.")));
    }

    let request = Request::new(Method::DELETE, format!("{MEMBERS}/{id}"));
    match send(&mut session, &request, &[]).await {
        Ok(_) | Err(Error::Status(StatusCode::GONE)) => {
            emit(format!("Removed member {id} from cluster\n").into())
        }
        Err(error) => {
            // etcdctl ends this line without a newline.
            let _ = write!(std::io::stderr(), "Received an error trying to remove member {id}: {error}");
            Err(Failure::silent(Exit::Error))
        }
    }
}

pub async fn update(call: &Call) -> Outcome {
    let [id, urls] = &call.flags.args[..] else {
        return Err(report_bare(
            "Provide an ID and a list of comma separated peerURL (0xabcd http://example.com,http://example1.com)",
        ));
    };
    let mut session = call.connect().await?;
    let urls: Vec<_> = urls.split(',').map(String::from).collect();
    let request = with_peer_urls(Request::new(Method::PUT, format!("{MEMBERS}/{id}")), &urls)?;
    send(&mut session, &request, &[StatusCode::NOT_FOUND, StatusCode::CONFLICT])
        .await
        .map_err(report_bare)?;
    emit(format!("Updated member with ID {id} in cluster\n").into())
}

fn with_peer_urls(request: Request, urls: &[String]) -> Result<Request, Failure> {
    let peer_urls = urls::normalize(urls).map_err(report_bare)?;
    Ok(request.json(&json!({ "peerURLs": peer_urls })))
}

/// Sends a request to the v2 members API. As in etcdctl, the error has the server's message if the HTTP status is in
/// `explained`, and otherwise only the status code.
async fn send(session: &mut Session, request: &Request, explained: &[StatusCode]) -> Result<Response, Error> {
    let response = session.send(request).await?;
    match response.status() {
        status if status.is_success() => Ok(response),
        status if explained.contains(&status) => Err(decode_error_response(&response)),
        status => Err(Error::Status(status)),
    }
}
