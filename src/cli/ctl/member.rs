//! Implements `ctl member add`, `remove`, `update`, `list` and `promote`, which read and change the cluster's
//! membership through etcd's Cluster service.

use super::{
    Context,
    client::Retry,
    fail::{Exit, Failure, Outcome},
    kv::is_serializable,
    output::{Format, Reply},
};
use crate::{go, membership::urls::Url, wire::etcdserverpb as pb};

/// Parses the command's only argument as a hexadecimal member id.
fn parse_id_argument(context: &Context) -> Result<u64, Failure> {
    match context.flags.args.as_slice() {
        [id] => go::parse_uint(id, 16)
            .map_err(|why| Failure::args(format!("bad member ID arg ({why}), expecting ID in Hex"))),
        _ => Err(Failure::args("member ID is not provided")),
    }
}

/// Validates a comma-separated list of peer URLs as etcd does, and returns the URLs as written, without normalizing
/// them.
fn parse_peer_urls(text: &str) -> Result<Vec<String>, Failure> {
    Url::parse_list(text).map_err(|why| Failure::new(Exit::Error, why.to_string()))?;
    Ok(text.split(',').map(str::to_owned).collect())
}

pub async fn add(context: Context) -> Outcome {
    let name = match context.flags.args.as_slice() {
        [] => return Err(Failure::args("member name not provided")),
        [name] => name.clone(),
        _ => return Err(Failure::args("too many arguments")),
    };
    let given = context.flags.text("peer-urls").to_string();
    if given.is_empty() {
        return Err(Failure::args("member peer urls not provided"));
    }
    let is_learner = context.flags.is_on("learner");
    let session = context.connect().await?;
    let request = pb::MemberAddRequest { peer_ur_ls: parse_peer_urls(&given)?, is_learner };
    let response = session.call(Retry::Once, request).await?;
    let id = response.member.as_ref().map_or(0, |member| member.id);
    let mut members = response.members.clone();
    session.print(&Reply::MemberAdd(response))?;
    if session.printer.format() != Format::Simple {
        return Ok(());
    }
    members.sort_by_key(|member| member.id);
    super::emit(startup_env(&name, id, &members, &given).into())
}

/// Returns the `ETCD_*` environment variables that `member add` prints, with which the user starts the new member.
fn startup_env(name: &str, id: u64, members: &[pb::Member], urls: &str) -> String {
    let mut cluster = Vec::new();
    for member in members {
        // The cluster learns the new member's name only when that member starts.
        let member_name = if member.id == id { name } else { &member.name };
        for url in &member.peer_ur_ls {
            cluster.push(format!("{member_name}={url}"));
        }
    }
    format!(
        "\nETCD_NAME={}\nETCD_INITIAL_CLUSTER={}\nETCD_INITIAL_ADVERTISE_PEER_URLS={}\n\
         ETCD_INITIAL_CLUSTER_STATE=\"existing\"\n",
        go::quote(name.as_bytes()),
        go::quote(cluster.join(",").as_bytes()),
        go::quote(urls.as_bytes())
    )
}

pub async fn remove(context: Context) -> Outcome {
    let id = parse_id_argument(&context)?;
    let session = context.connect().await?;
    let response = session.call(Retry::Once, pb::MemberRemoveRequest { id }).await?;
    session.print(&Reply::MemberRemove(id, response))
}

pub async fn update(context: Context) -> Outcome {
    let id = parse_id_argument(&context)?;
    let given = context.flags.text("peer-urls").to_string();
    if given.is_empty() {
        return Err(Failure::args("member peer urls not provided"));
    }
    let session = context.connect().await?;
    let request = pb::MemberUpdateRequest { id, peer_ur_ls: parse_peer_urls(&given)? };
    let response = session.call(Retry::Once, request).await?;
    session.print(&Reply::MemberUpdate(id, response))
}

pub async fn promote(context: Context) -> Outcome {
    let id = parse_id_argument(&context)?;
    let session = context.connect().await?;
    let response = session.call(Retry::Once, pb::MemberPromoteRequest { id }).await?;
    session.print(&Reply::MemberPromote(id, response))
}

pub async fn list(context: Context) -> Outcome {
    let linearizable = !is_serializable(&context.flags)?;
    let session = context.connect().await?;
    let response = session.member_list(linearizable).await?;
    session.print(&Reply::MemberList(response))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_peer_urls_fail_with_etcd_messages() {
        for (url, why) in [
            ("bad", "URL scheme must be http, https, unix, or unixs: bad"),
            ("127.0.0.1:42380", "parse \"127.0.0.1:42380\": first path segment in URL cannot contain colon"),
            ("http://host", "URL address does not have the form \"host:port\": http://host"),
            ("http://host:1/path", "URL must not contain a path: http://host:1/path"),
        ] {
            assert_eq!(parse_peer_urls(url), Err(Failure::new(Exit::Error, why)), "{url}");
        }
        assert_eq!(
            parse_peer_urls("http://b:2,HTTP://a:1"),
            Ok(vec!["http://b:2".into(), "HTTP://a:1".into()])
        );
    }

    #[test]
    fn member_add_prints_the_startup_environment() {
        let member = |id, name: &str, urls: &[&str]| pb::Member {
            id,
            name: name.into(),
            peer_ur_ls: urls.iter().map(|url| url.to_string()).collect(),
            ..Default::default()
        };
        let members = [member(1, "", &["http://y:1", "http://y:2"]), member(2, "m1", &["http://m:1"])];
        assert_eq!(
            startup_env("y", 1, &members, "http://y:2,http://y:1"),
            "\nETCD_NAME=\"y\"\nETCD_INITIAL_CLUSTER=\"y=http://y:1,y=http://y:2,m1=http://m:1\"\n\
             ETCD_INITIAL_ADVERTISE_PEER_URLS=\"http://y:2,http://y:1\"\nETCD_INITIAL_CLUSTER_STATE=\"existing\"\n"
        );
    }
}
