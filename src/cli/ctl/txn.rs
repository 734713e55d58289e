//! Implements `ctl txn`, which reads a transaction from standard input in etcdctl's syntax and sends it. The input has
//! three blocks, each ended by an empty line: the comparisons, the operations on success, and the operations on
//! failure.
//!
//! ```text
//! mod("key1") > "0"
//!
//! put key1 "overwrote-key1"
//!
//! put key1 "created-key1"
//!
//! ```

use std::io::BufRead;

use bytes::Bytes;

use super::{
    Context,
    client::Retry,
    fail::{Exit, Failure, Outcome},
    flags::{Flags, Refused},
    kv,
    output::Reply,
    tree::{self, Action},
};
use crate::{
    cli::words,
    go,
    wire::etcdserverpb::{
        self as pb,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
};

/// Runs `txn`. The command timeout does not apply to the Txn request.
pub async fn txn(context: Context) -> Outcome {
    if !context.flags.args.is_empty() {
        return Err(Failure::args("txn command does not accept argument"));
    }
    let request = read(&mut std::io::stdin().lock(), context.flags.is_on("interactive"))?;
    let session = context.connect().await?;
    let response = session.client.call(None, Retry::Once, request).await?;
    session.print(&Reply::Txn(response))
}

/// Reads a transaction from `input`: the comparisons, the success operations and the failure operations. With `prompt`,
/// prints a heading before each block.
fn read(input: &mut dyn BufRead, prompt: bool) -> Result<pb::TxnRequest, Failure> {
    let print_heading = |text: &str| if prompt { super::emit(format!("{text}:\n").into()) } else { Ok(()) };
    print_heading("compares")?;
    let compare = read_block(input, parse_compare)?;
    print_heading("success requests (get, put, del)")?;
    let success = read_block(input, parse_op)?;
    print_heading("failure requests (get, put, del)")?;
    let failure = read_block(input, parse_op)?;
    Ok(pb::TxnRequest { compare, success, failure })
}

/// Reads lines from `input` up to the next empty line, and parses each with `parse`. Fails if the input ends first.
fn read_block<T>(
    input: &mut dyn BufRead,
    parse: impl Fn(&str) -> Result<T, Failure>,
) -> Result<Vec<T>, Failure> {
    let mut items = Vec::new();
    loop {
        let mut line = Vec::new();
        input
            .read_until(b'\n', &mut line)
            .map_err(|error| Failure::new(Exit::BadInput, error.to_string()))?;
        if line.pop() != Some(b'\n') {
            return Err(Failure::new(Exit::BadInput, "EOF"));
        }
        let line = words::of_bytes(&line);
        match line.trim_start().trim_ascii_end() {
            "" => return Ok(items),
            line => items.push(parse(line)?),
        }
    }
}

/// Parses a comparison of the form `TARGET("KEY") OP "VALUE"`. Trailing text is ignored, unless it looks like more of
/// the value or another comparison, which is an error.
fn parse_compare(line: &str) -> Result<pb::Compare, Failure> {
    let Some((target, rest)) = line.split_once('(') else {
        return Err(invalid_input(format!("malformed comparison: {line}")));
    };
    let ComparisonParts { key, op, value } = parse_comparison_parts(rest);
    let Some((value, rest)) = value else {
        let key = go::quote(&key);
        return Err(invalid_input(format!("malformed comparison: {line}; got {target}({key}) {op} \"\"")));
    };
    if rest.starts_with(char::is_alphanumeric) || rest.contains('"') {
        return Err(invalid_input(format!("malformed comparison: {line} (text follows the value)")));
    }

    let number = |base| {
        let text = String::from_utf8_lossy(&value);
        go::parse_int(&text, base).map_err(|_| invalid_input(format!("invalid txn compare request: {line}")))
    };
    let (target, union) = match target {
        "ver" | "version" => (CompareTarget::Version, TargetUnion::Version(number(10)?)),
        "c" | "create" => (CompareTarget::Create, TargetUnion::CreateRevision(number(10)?)),
        "m" | "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(number(10)?)),
        "val" | "value" => (CompareTarget::Value, TargetUnion::Value(Bytes::from(value))),
        // Hexadecimal, as `lease grant` prints an id; 0 for no lease.
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(number(16)?)),
        other => return Err(invalid_input(format!("malformed comparison: {line} (unknown target {other})"))),
    };
    let result = match op {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        ">" => CompareResult::Greater,
        "<" => CompareResult::Less,
        // etcdctl crashes here, with this exit code.
        other => return Err(Failure::new(Exit::BadConnection, format!("Unknown result op {other}"))),
    };
    Ok(pb::Compare {
        result: result as i32,
        target: target as i32,
        key: key.into(),
        range_end: Bytes::new(),
        target_union: Some(union),
    })
}

/// Returns the failure for a line of input that is invalid.
fn invalid_input(text: String) -> Failure {
    Failure::new(Exit::BadInput, text)
}

/// The parts of a comparison. Those from the first invalid one on are empty.
#[derive(Default)]
struct ComparisonParts<'a> {
    key: Vec<u8>,
    op: &'a str,
    /// The value, and the text after it.
    value: Option<(Vec<u8>, &'a str)>,
}

/// Parses `"KEY") OP "VALUE"`, the part of a comparison after the opening parenthesis.
fn parse_comparison_parts(text: &str) -> ComparisonParts<'_> {
    let Some((key, rest)) = words::unquote(text.trim_start()) else { return ComparisonParts::default() };
    let Some(rest) = rest.strip_prefix(')').filter(|rest| rest.starts_with(char::is_whitespace)) else {
        return ComparisonParts { key, ..Default::default() };
    };
    let rest = rest.trim_start();
    let (op, rest) = rest.split_at(rest.find(char::is_whitespace).unwrap_or(rest.len()));
    ComparisonParts { key, op, value: words::unquote(rest.trim_start()) }
}

/// Parses one `get`, `put` or `del` operation of a transaction, which has the same syntax as on the command line.
fn parse_op(line: &str) -> Result<pb::RequestOp, Failure> {
    let invalid = |kind: &str| invalid_input(format!("invalid txn {kind}: {line}"));
    let mut words = split_words(line.trim_end())?;
    // Trailing non-ASCII white space may belong to the last word, but must not become a separate word, which would be
    // read as a range end.
    if let Ok(untrimmed) = split_words(line) {
        words = untrimmed.into_iter().take(words.len()).collect();
    }
    if words.len() < 2 {
        return Err(invalid("compare request"));
    }

    let found = tree::find(&words).map_err(|_| invalid("request"))?;
    let flags = Flags::parse(found.flags(), &found.line).map_err(|refused| match refused {
        Refused::Help | Refused::Text(_) => invalid("request"),
    })?;
    let request = match found.command().action {
        Some(Action::Get) => Request::RequestRange(kv::range_request(&flags)?),
        // etcdctl drops the words after the value, so scripts may have a comment there.
        Some(Action::Put) if flags.args.get(2).is_some_and(|word| word != "#") => {
            return Err(Failure::new(
                Exit::BadInput,
                format!("invalid txn request: {line} (text follows the value)"),
            ));
        }
        Some(Action::Put) => Request::RequestPut(kv::put_request(&flags, &mut std::io::empty())?),
        Some(Action::Del) => Request::RequestDeleteRange(kv::delete_request(&flags)?),
        _ => return Err(invalid("request")),
    };
    Ok(pb::RequestOp { request: Some(request) })
}

/// Splits a line at ASCII white space. Quotes keep a word together: `"…"` with Go's escapes, or `'…'`.
pub fn split_words(line: &str) -> Result<Vec<String>, Failure> {
    let syntax_error = |why: &str| invalid_input(format!("invalid syntax: {line} ({why})"));
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        let Some((word, after)) = first_word(rest) else {
            return Err(syntax_error("an unclosed quote or an unknown escape"));
        };
        if !after.is_empty() && !after.starts_with(is_space) {
            return Err(syntax_error("no space after a closing quote"));
        }
        words.push(word);
        rest = after.trim_ascii_start();
    }
    Ok(words)
}

/// Splits `text` into its first word, without quotes, and the text after it. Returns `None` if the quoting is invalid.
fn first_word(text: &str) -> Option<(String, &str)> {
    if text.starts_with('"') {
        let (word, after) = words::unquote(text)?;
        return Some((words::of_bytes(&word), after));
    }
    let (word, after) = match text.strip_prefix('\'') {
        Some(quoted) => quoted.split_once('\'')?,
        None => text.split_at(text.find(is_space).unwrap_or(text.len())),
    };
    Some((word.to_owned(), after))
}

fn is_space(letter: char) -> bool {
    letter.is_ascii_whitespace()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn failure(text: &str) -> (Exit, String) {
        let failure = read(&mut text.as_bytes(), false).expect_err(text);
        (failure.exit, failure.text.expect("a sentence"))
    }

    #[test]
    fn three_blocks_make_a_transaction() {
        let text = "  mod(\"k\") > \"5\"\r\nval(\"a b\") != \"x\\ny\" and so on\n\nput k \"a b\"\ndel x --prefix\n\nget k z\n\n";
        let txn = read(&mut text.as_bytes(), false).expect("a transaction");
        let compares: Vec<_> =
            txn.compare.iter().map(|c| (&c.key[..], c.result, c.target_union.clone())).collect();
        assert_eq!(
            compares,
            [
                (&b"k"[..], CompareResult::Greater as i32, Some(TargetUnion::ModRevision(5))),
                (
                    b"a b",
                    CompareResult::NotEqual as i32,
                    Some(TargetUnion::Value(Bytes::from_static(b"x\ny")))
                ),
            ]
        );
        let put = pb::PutRequest { key: "k".into(), value: "a b".into(), ..Default::default() };
        assert_eq!(txn.success[0].request, Some(Request::RequestPut(put)));
        let del = pb::DeleteRangeRequest { key: "x".into(), range_end: "y".into(), prev_kv: false };
        assert_eq!(txn.success[1].request, Some(Request::RequestDeleteRange(del)));
        assert_eq!(txn.failure.len(), 1);
    }

    #[test]
    fn malformed_comparison_error_shows_the_parsed_parts() {
        for (line, text) in [
            ("garbage", "malformed comparison: garbage"),
            ("mod(y1) = \"1\"", "malformed comparison: mod(y1) = \"1\"; got mod(\"\")  \"\""),
            ("mod(\"y1\" = \"1\"", "malformed comparison: mod(\"y1\" = \"1\"; got mod(\"y1\")  \"\""),
            ("mod(\"y1\")=\"1\"", "malformed comparison: mod(\"y1\")=\"1\"; got mod(\"y1\")  \"\""),
            ("mod(\"y1\") = 1", "malformed comparison: mod(\"y1\") = 1; got mod(\"y1\") = \"\""),
            ("foo(\"y1\") = \"1\"", "malformed comparison: foo(\"y1\") = \"1\" (unknown target foo)"),
            ("mod(\"y1\") = \"abc\"", "invalid txn compare request: mod(\"y1\") = \"abc\""),
        ] {
            assert_eq!(failure(&format!("{line}\n\n\n\n")), (Exit::BadInput, text.into()));
        }
        assert_eq!(failure("mod(\"y\") ! \"3\"\n\n\n\n").0, Exit::BadConnection);
    }

    #[test]
    fn leases_are_compared_by_their_hexadecimal_ids() {
        for (text, id) in [("0", 0), ("0000000000000010", 16), ("694d77aa9e38260f", 0x694d_77aa_9e38_260f)] {
            let compare = parse_compare(&format!("lease(\"k\") = \"{text}\"")).expect(text);
            assert_eq!(compare.target, CompareTarget::Lease as i32);
            assert_eq!(compare.target_union, Some(TargetUnion::Lease(id)));
        }
        assert_eq!(failure("lease(\"k\") = \"xyz\"\n\n\n\n").0, Exit::BadInput);
    }

    #[test]
    fn invalid_operation_error_quotes_the_line() {
        assert_eq!(failure("\nfoo bar\n\n\n"), (Exit::BadInput, "invalid txn request: foo bar".into()));
        assert_eq!(failure("\nput\n\n\n"), (Exit::BadInput, "invalid txn compare request: put".into()));
        assert_eq!(
            failure("\nget a --nosuch\n\n\n"),
            (Exit::BadInput, "invalid txn request: get a --nosuch".into())
        );
        assert_eq!(failure("\nput onlykey\n\n\n").0, Exit::BadArgs);
    }

    #[test]
    fn input_that_ends_early_is_refused() {
        for text in ["", "\n", "\n\n", "\nput a b"] {
            assert_eq!(failure(text), (Exit::BadInput, "EOF".into()), "{text:?}");
        }
    }

    #[test]
    fn a_put_has_the_bytes_that_were_typed() {
        for (typed, value) in [
            (&br#""\xff\377\u00ff\n""#[..], &b"\xff\xff\xc3\xbf\n"[..]),
            (br#""\U0010ffff""#, b"\xf4\x8f\xbf\xbf"),
            (b"\"\xff \xf4\x8f\xbf\xbf\"", b"\xff \xf4\x8f\xbf\xbf"),
            (b"'\xff \\d'", b"\xff \\d"),
            (b"a\"b\\n\x0b\xff\r", b"a\"b\\n\x0b\xff"),
            (b"1\xc2\xa00\xc2\xa0", b"1\xc2\xa00\xc2\xa0"),
            (b"v \xc2\xa0", b"v"),
            (b"'v'\xc2\xa0", b"v"),
            (b"v # a comment", b"v"),
        ] {
            let txn = read(&mut &[b"\nput k ", typed, b"\n\n\n"].concat()[..], false).expect("a transaction");
            let put = pb::PutRequest { key: "k".into(), value: value.into(), ..Default::default() };
            assert_eq!(txn.success[0].request, Some(Request::RequestPut(put)));
        }
    }

    #[test]
    fn a_comparison_has_the_bytes_that_were_typed() {
        let compare =
            parse_compare(&words::of_bytes(b"val( \"\xff\\xfe\")\t=\t`\xfd\\d`")).expect("a comparison");
        assert_eq!(compare.key, &b"\xff\xfe"[..]);
        assert_eq!(compare.target_union, Some(TargetUnion::Value(Bytes::from_static(b"\xfd\\d"))));
    }

    #[test]
    fn line_that_would_be_silently_truncated_is_rejected() {
        for line in [r#"put k "C:\d e""#, r#"put k "open"#, "put k 'open", "put k a b", r#"del "a"z"#] {
            assert!(parse_op(line).is_err(), "{line}");
        }
        for line in [r#"val("k") = "a"b"#, r#"mod("a") = "1" && mod("b") = "2""#] {
            assert!(parse_compare(line).is_err(), "{line}");
        }
    }
}
