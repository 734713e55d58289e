//! Serves the web console's static files (HTML, script, styles), which are compiled into the binary. `make console`
//! builds them from `console/`.

use std::sync::LazyLock;

use axum::body::Body;
use hyper::{
    Method, Request, Response, StatusCode,
    header::{self, HeaderValue},
};
use xxhash_rust::xxh3::xxh3_64;

use crate::server::net::responses::{TEXT, not_allowed, not_found, response_with};

struct File {
    name: &'static str,
    content_type: &'static str,
    text: &'static str,
    etag: HeaderValue,
}

static FILES: LazyLock<[File; 5]> = LazyLock::new(|| {
    let files = [
        ("", "text/html; charset=utf-8", include_str!("assets/index.html")),
        ("console.js", "text/javascript; charset=utf-8", include_str!("assets/console.js")),
        ("console.css", "text/css; charset=utf-8", include_str!("assets/console.css")),
        ("icon.svg", "image/svg+xml", include_str!("assets/icon.svg")),
        ("licenses.txt", TEXT, include_str!("assets/licenses.txt")),
    ];
    files.map(|(name, content_type, text)| {
        let etag = format!("\"{:x}\"", xxh3_64(text.as_bytes())).try_into().expect("invalid ETag");
        File { name, content_type, text, etag }
    })
});

/// Serves the console's static file `name`. A browser may cache the file, but must revalidate it by ETag on each use,
/// because the member may have been upgraded.
pub(super) fn serve(name: &str, request: &Request<Body>) -> Response<Body> {
    let Some(file) = FILES.iter().find(|file| file.name == name) else { return not_found() };
    let mut response = match *request.method() {
        Method::GET | Method::HEAD if request.headers().get(header::IF_NONE_MATCH) == Some(&file.etag) => {
            response_with(StatusCode::NOT_MODIFIED, file.content_type, "")
        }
        // The router drops the body for HEAD.
        Method::GET | Method::HEAD => response_with(StatusCode::OK, file.content_type, file.text),
        _ => return not_allowed("GET, HEAD"),
    };
    response.headers_mut().insert(header::ETAG, file.etag.clone());
    response.headers_mut().insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    response
}
