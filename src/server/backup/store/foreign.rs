//! Keeps the objects of other programs out of an archive's listings, so that the archive can share a bucket or a
//! directory with them.
//!
//! The `object_store` crate fails a whole listing because of one key such as `a//b`, and mistakes the folder marker
//! `a/` for an object `a`. It has no option to change that, so such keys are replaced before it parses the response.

use futures_util::future::BoxFuture;
use object_store::{
    ClientOptions,
    client::{
        HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
        ReqwestConnector,
    },
    path::Path,
};

use super::resolver::with_shared_lookups;
use crate::archive::{TIMELINES, TimelineId};

/// Returns whether the object `name` is below one of the archive's top-level directories: `timelines/`, or that of a
/// timeline.
pub(super) fn is_in_archive(name: &str) -> bool {
    let Some((top, _)) = name.split_once('/') else { return false };
    if top == TIMELINES {
        return true;
    }
    let Ok(id) = top.parse::<TimelineId>() else { return false };
    // Another program's directory for a month, such as `2026-12`, parses as a timeline too.
    let is_month = id.number >= 1970 && id.cluster.0 <= 0x12;
    id.to_string() == top && !is_month
}

/// Returns whether `dir` is one of the directories to which members write. `dir` must be inside the archive, and end
/// with a slash.
pub(super) fn is_written(dir: &str) -> bool {
    let parts: Vec<&str> = dir.split_terminator('/').collect();
    match parts[..] {
        [_] | [_, "about" | "deltas" | "snapshots"] => true,
        [_, "deltas", group] => group.parse::<u64>().is_ok(),
        _ => false,
    }
}

/// Given the `name` of another program's object, returns a later name to which a listing can skip without missing any
/// archive object. Returns `None` if there is none.
pub(super) fn skip_from(name: &str) -> Option<String> {
    // The archive's names begin with a digit or with `timelines/`.
    let later = match name.bytes().next()? {
        b':'..=b's' => "t".into(),
        b'u'.. => "~".into(),
        _ => {
            let (top, _) = name.split_once('/')?;
            format!("{top}/~")
        }
    };
    if later.as_str() > name { Some(later) } else { None }
}

/// An HTTP connector for the `object_store` crate. Its clients rewrite listing responses, to replace the keys that the
/// crate would reject or misread, and share the process's lookups of host names.
#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let options = with_shared_lookups(options.clone());
        Ok(HttpClient::new(KeyFilter(ReqwestConnector::default().connect(&options)?)))
    }
}

#[derive(Debug)]
struct KeyFilter(HttpClient);

impl HttpService for KeyFilter {
    fn call<'a: 'b, 'b>(&'a self, request: HttpRequest) -> BoxFuture<'b, Result<HttpResponse, HttpError>> {
        // The query shows whether this is a listing, and so which XML element holds the keys.
        let mut element = None;
        let mut depth = 0;
        for (name, value) in form_urlencoded::parse(request.uri().query().unwrap_or_default().as_bytes()) {
            match (&*name, &*value) {
                ("list-type", _) => element = Some("Key"),
                ("comp", "list") => element = Some("Name"),
                ("prefix", prefix) => depth = prefix.matches('/').count(),
                _ => {}
            }
        }
        Box::pin(async move {
            let response = self.0.execute(request).await?;
            let Some(element) = element else { return Ok(response) };
            if !response.status().is_success() {
                return Ok(response);
            }

            let (head, body) = response.into_parts();
            let bytes = body.bytes().await?;
            let xml = replace_odd_keys(&String::from_utf8_lossy(&bytes), element, depth);
            // The crate would mistake either response for the end of the listing.
            if xml.contains("<Error>")
                || (xml.contains("<IsTruncated>true") && !xml.contains("<NextContinuationToken>"))
            {
                return Err(HttpError::new_boxed(HttpErrorKind::Decode, "the listing is incomplete".into()));
            }
            Ok(HttpResponse::from_parts(head, xml.into()))
        })
    }
}

/// Replaces with `-` each key in an XML listing that the `object_store` crate would reject or misread. Keys are not
/// dropped, because a page without keys would look like a stall. `element` is the XML tag of a key. The first `depth`
/// segments of a key are the listing's prefix, and are not checked because they may have XML escapes.
fn replace_odd_keys(xml: &str, element: &str, depth: usize) -> String {
    let open = format!("<{element}");
    let close = format!("</{element}>");
    let mut replaced = String::with_capacity(xml.len());
    for chunk in xml.split_inclusive(&close) {
        if let Some(unclosed) = chunk.strip_suffix(&close)
            && let Some((before, rest)) = unclosed.rsplit_once(&open)
            && let Some((_attributes, key)) = rest.split_once('>')
            && is_odd_key(key, depth)
        {
            replaced += &format!("{before}{open}>-{close}");
        } else {
            replaced += chunk;
        }
    }
    replaced
}

/// Returns whether the `object_store` crate would reject or misread `key`, apart from its first `depth` segments.
fn is_odd_key(key: &str, depth: usize) -> bool {
    let name = key.splitn(depth + 1, '/').last().unwrap_or_default();
    let is_plain = !name.contains('&') && Path::parse(name.trim()).is_ok_and(|path| path.as_ref() == name);
    !is_plain || name.is_empty()
}
