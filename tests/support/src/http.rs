//! A minimal HTTP/1.0 client without TLS, with which tests query a server's HTTP endpoints, such as `/health` and
//! `/metrics`. Each call sends one request, and returns the response as text.

use std::io;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{ports::address_of, wait::within};

/// Sends an HTTP request whose method and path are `line`, such as `GET /health`, to a URL or an address. Returns the
/// whole response, including its status line and headers.
pub async fn request(url: &str, line: &str, body: &[u8]) -> io::Result<String> {
    request_with(url, line, &[], body).await
}

/// Sends an HTTP request like [`request`], with additional headers. `Host` defaults to the server's address.
pub async fn request_with(
    url: &str,
    line: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> io::Result<String> {
    let address = address_of(url);
    let host = headers.iter().all(|(name, _)| *name != "Host").then_some(("Host", address));
    let headers: String =
        host.iter().chain(headers).map(|(name, value)| format!("{name}: {value}\r\n")).collect();
    let head = format!("{line} HTTP/1.0\r\n{headers}Content-Length: {}\r\n\r\n", body.len());
    let exchange = async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&[head.as_bytes(), body].concat()).await?;
        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    };
    within(line, exchange).await
}

/// Sends a GET request for `path`, and returns the response body whatever the status. Panics on an I/O error.
pub async fn get(url: &str, path: &str) -> String {
    let response = request(url, &format!("GET {path}"), &[]).await;
    let response = response.unwrap_or_else(|error| panic!("GET {url}{path}: {error}"));
    response.split_once("\r\n\r\n").map_or(response.as_str(), |(_, body)| body).to_owned()
}

/// Returns the value of `series` from the server's `/metrics`, or `None` if it is absent. `series` must include the
/// labels, if there are any.
pub async fn metric(url: &str, series: &str) -> Option<f64> {
    let page = get(url, "/metrics").await;
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}
