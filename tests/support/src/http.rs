//! One plain HTTP/1.0 request, with the response as text.

use std::io;

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};

use crate::{ports::address_of, wait::within};

/// Sends `line`, such as `GET /health`, to a URL or an address. Returns the whole response, with its head.
pub async fn request(url: &str, line: &str, body: &[u8]) -> io::Result<String> {
    request_with(url, line, &[], body).await
}

/// The same, with more headers. `Host` is the address, unless it is among them.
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

/// The body of the response to a GET, whatever its status.
pub async fn get(url: &str, path: &str) -> String {
    let response = request(url, &format!("GET {path}"), &[]).await;
    let response = response.unwrap_or_else(|error| panic!("GET {url}{path}: {error}"));
    response.split_once("\r\n\r\n").map_or(response.as_str(), |(_, body)| body).to_owned()
}

/// The value of a series in `/metrics`. `series` has the labels, if there are any.
pub async fn metric(url: &str, series: &str) -> Option<f64> {
    let page = get(url, "/metrics").await;
    page.lines().find_map(|line| line.strip_prefix(series)?.strip_prefix(' ')?.parse().ok())
}
