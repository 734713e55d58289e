//! Tests the frame filter on whole connections. A property test generates clients with arbitrary `:authority` values
//! and HPACK encodings, and checks that hyper serves all their requests. Another test checks the counting of pings.

use std::{collections::VecDeque, convert::Infallible};

use hyper::{Request, Response, body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use proptest::{collection::vec, prelude::*};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::mpsc,
};

use super::*;
use crate::server::net::http2::filter::{
    frames::{
        CONTINUATION, END_HEADERS, END_STREAM, HEADERS, PADDED, PING, PRIORITY,
        tests::{client, frame},
    },
    hpack::{FIRST_DYNAMIC, KnownText, put_integer},
};

/// A header name or value: its plain bytes, and its Huffman encoding if the test sends it encoded.
type Text = (Vec<u8>, Option<Vec<u8>>);

fn plain(text: impl Into<Vec<u8>>) -> Text {
    (text.into(), None)
}

fn coded(text: &'static str) -> Text {
    (text.into(), Some(KnownText::new(text).coded))
}

fn authority() -> impl Strategy<Value = Text> {
    let known = vec!["", "host:1", "[::1]:2379", "http://a:1", "/run/a b.sock", "%2Frun", "a:1;b:2"];
    let known = prop::sample::select(known);
    prop_oneof![
        known.clone().prop_map(plain),
        known.prop_map(coded),
        // `a#`: the Huffman code of `#` is too long to be in the filter's table.
        Just((b"a#".to_vec(), Some(b"\x1f\xfd\x7f".to_vec()))),
        vec(any::<u8>(), 0..40).prop_map(plain),
        (0..40_000_usize).prop_map(|length| plain(vec![b'x'; length])),
        (400..600_usize).prop_map(|length| plain(vec![b'x'; length])),
    ]
}

/// An HPACK encoder that uses its dynamic table wherever it can.
struct Encoder {
    table: VecDeque<(Vec<u8>, Vec<u8>)>,
    size_max: usize,
}

impl Encoder {
    fn evict(&mut self) {
        while self.table.iter().map(|(name, value)| 32 + name.len() + value.len()).sum::<usize>()
            > self.size_max
        {
            self.table.pop_back();
        }
    }

    fn field(&mut self, name: &Text, value: &Text, indexing: bool, out: &mut Vec<u8>) {
        let entry = (name.0.clone(), value.0.clone());
        if let Some(at) = self.table.iter().position(|known| *known == entry) {
            return put_integer(0x80, 0x7f, FIRST_DYNAMIC + at, out);
        }
        let index =
            self.table.iter().rposition(|known| known.0 == entry.0).map_or(0, |at| FIRST_DYNAMIC + at);
        let (first, mask) = if indexing { (0x40, 0x3f) } else { (0x10, 0x0f) };
        put_integer(first, mask, index, out);
        for (text, coded) in [name, value].into_iter().skip(usize::from(index > 0)) {
            let bytes = coded.as_ref().unwrap_or(text);
            put_integer(if coded.is_some() { 0x80 } else { 0 }, 0x7f, bytes.len(), out);
            out.extend_from_slice(bytes);
        }
        if indexing {
            self.table.push_front(entry);
            self.evict();
        }
    }
}

/// The generated choices for one test request: its header values, HPACK encoding and framing.
#[derive(Clone, Debug)]
struct Plan {
    /// The index of the request's `:authority` in the connection's list. An index past the end means no `:authority`.
    authority: usize,
    /// Selects the request's path and token from a few alternatives.
    variant: usize,
    indexing: bool,
    table_size: Option<usize>,
    frame_bytes: usize,
    padded: bool,
}

fn plan() -> impl Strategy<Value = Plan> {
    let table_size = prop::option::weighted(0.1, prop_oneof![0..300_usize, Just(4096)]);
    let frame_bytes = prop_oneof![3..50_usize, Just(16_000)];
    (0..4_usize, 0..6_usize, prop::bool::weighted(0.8), table_size, frame_bytes, any::<bool>()).prop_map(
        |(authority, variant, indexing, table_size, frame_bytes, padded)| Plan {
            authority,
            variant,
            indexing,
            table_size,
            frame_bytes,
            padded,
        },
    )
}

impl Plan {
    fn path_and_token(&self) -> (String, String) {
        (format!("/{}", self.variant % 3), "t".repeat(self.variant * 200))
    }

    fn frames(&self, stream: u32, authorities: &[Text], encoder: &mut Encoder) -> Vec<Vec<u8>> {
        let mut block = Vec::new();
        if let Some(size) = self.table_size {
            put_integer(0x20, 0x1f, size, &mut block);
            encoder.size_max = size;
            encoder.evict();
        }
        block.extend(b"\x83\x86");
        let (path, token) = self.path_and_token();
        encoder.field(&plain(":path"), &plain(path), true, &mut block);
        if let Some(authority) = authorities.get(self.authority) {
            let name = if self.padded { coded(":authority") } else { plain(":authority") };
            encoder.field(&name, authority, self.indexing, &mut block);
        }
        encoder.field(&plain("token"), &plain(token), true, &mut block);
        let parts: Vec<&[u8]> = block.chunks(self.frame_bytes).collect();
        let framed = |(at, part): (usize, &&[u8])| {
            let end = if at + 1 == parts.len() { END_HEADERS } else { 0 };
            if at > 0 {
                frame(CONTINUATION, end, stream, part)
            } else if self.padded {
                let payload = [&[2, 0, 0, 0, 0, 9][..], *part, &[0, 0][..]].concat();
                frame(HEADERS, end | END_STREAM | PADDED | PRIORITY, stream, &payload)
            } else {
                frame(HEADERS, end | END_STREAM, stream, part)
            }
        };
        parts.iter().enumerate().map(framed).collect()
    }
}

/// Feeds `sent` through the filter to a hyper server, at most `chunk` bytes per read. Returns the path and token of
/// each of the first `count` requests that hyper serves.
async fn served(sent: Vec<u8>, count: usize, chunk: usize) -> Vec<(String, String)> {
    let (ours, theirs) = tokio::io::duplex(chunk);
    let (seen, mut requests) = mpsc::unbounded_channel();
    let service = service_fn(move |request: Request<Incoming>| {
        let token = request.headers().get("token").and_then(|token| token.to_str().ok()).unwrap_or("none");
        let _ = seen.send((request.uri().path().to_owned(), token.to_owned()));
        std::future::ready(Ok::<_, Infallible>(Response::new(String::new())))
    });
    let io = TokioIo::new(Repaired::new(theirs));
    tokio::spawn(http2::Builder::new(TokioExecutor::new()).serve_connection(io, service));
    let (mut reader, mut writer) = tokio::io::split(ours);
    tokio::spawn(async move { reader.read_to_end(&mut Vec::new()).await });
    let _ = writer.write_all(&sent).await;
    let mut served = Vec::new();
    while served.len() < count
        && let Ok(Some(request)) = tokio::time::timeout(Duration::from_secs(10), requests.recv()).await
    {
        served.push(request);
    }
    served
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn hyper_serves_requests_with_any_authority(
        authorities in vec(authority(), 3),
        plans in vec(plan(), 1..16),
        chunk in prop_oneof![40..200_usize, Just(1 << 16)],
    ) {
        let mut encoder = Encoder { table: VecDeque::new(), size_max: 4096 };
        let mut frames = vec![frame(4, 0, 0, &[])];
        for (stream, plan) in (1..).step_by(2).zip(&plans) {
            frames.extend(plan.frames(stream, &authorities, &mut encoder));
        }
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        let served = runtime.block_on(served(client(&frames), plans.len(), chunk));
        prop_assert_eq!(served, plans.iter().map(Plan::path_and_token).collect::<Vec<_>>());
    }
}

#[tokio::test]
async fn pings_are_counted_wherever_the_bytes_are_cut() {
    for (count, too_many) in [(3, false), (4, true)] {
        let sent =
            client(&[frame(HEADERS, END_HEADERS, 1, b"\x83"), frame(PING, 0, 0, &[0; 8]).repeat(count)]);
        for length in 1..=sent.len() {
            let mut repaired = Repaired::new(&sent[..]);
            repaired.count_pings(Duration::from_secs(3600));
            let mut passed = Vec::new();
            let mut chunk = vec![0; length];
            while let Ok(read @ 1..) = repaired.read(&mut chunk).await {
                passed.extend_from_slice(&chunk[..read]);
            }
            assert_eq!(
                (&passed, repaired.has_too_many_pings()),
                (&sent, too_many),
                "pieces of {length} bytes"
            );
        }
    }
}
