//! Tests that `kontiki ctl` prints what etcdctl prints. It replays recorded sessions of etcdctl 3.5.1 with etcd 3.5.1,
//! command by command, using links to the Kontiki binary as both client and server.
//!
//! The recordings are in `tests/fixtures/ctl`. Ids, times, sizes and usage texts are masked. Each test lists its
//! intended differences with their reasons.

mod masks;
mod replay;
mod stage;

use replay::{Recording, replay};

macro_rules! records {
    ($name:literal) => {
        include_str!(concat!("../../fixtures/ctl/", $name, ".jsonl"))
    };
}

/// The defaults of a `Recording`: all records, one member, no extra setup and no expected differences.
const PLAIN: Recording = Recording {
    records: "",
    range: ("001", "999"),
    first: &["serve default 2379 2380"],
    before: &[],
    during: &[],
    different: &[],
    revisions: true,
    unordered: false,
};

const CRASH: &str = "etcdctl crashes";
const LATER: &str = "as later versions do it";
const PORTS: &str = "it takes the ports 2379 and 2380, which somebody else may have";

#[test]
fn key_value_commands_match_etcdctl() {
    let different = &[("023", "arguments after the value get a warning")];
    // This replaces the write of record 023, which is skipped.
    let before = &[("024", "etcdctl put a b c")];
    replay(&Recording { records: records!("kv"), before, different, ..PLAIN });
}

#[test]
fn txn_command_matches_etcdctl() {
    let different = &[
        ("032-034", CRASH),
        ("049", "a bad operation prints no usage"),
        ("050", "single quotes keep the whole word"),
    ];
    // This replaces the write of record 050, which is skipped.
    let before = &[("051", "etcdctl put q x")];
    replay(&Recording { records: records!("txn"), before, different, ..PLAIN });
}

#[test]
fn lease_commands_match_etcdctl() {
    let before = &[
        ("019", "6a6ca1fb4667b41a: etcdctl lease grant 100"),
        ("019", "etcdctl put lk1 a --lease=6a6ca1fb4667b41a"),
        ("019", "etcdctl put lk2 b --lease=6a6ca1fb4667b41a"),
        ("053", "6a6ca1fb4667b42a: etcdctl lease grant 100"),
        ("054", "6a6ca1fb4667b42d: etcdctl lease grant 100"),
        ("055", "6a6ca1fb4667b430: etcdctl lease grant 100"),
        ("061", "6a6ca1fb4667b434: etcdctl lease grant 3"),
        ("061", "etcdctl put exp x --lease=6a6ca1fb4667b434"),
        ("062", "until etcdctl lease timetolive 6a6ca1fb4667b434 | grep expired; do sleep 0.1; done"),
    ];
    let different = &[("064", "how often it is renewed is a matter of time")];
    replay(&Recording { records: records!("lease"), before, different, revisions: false, ..PLAIN });
}

#[test]
fn maintenance_commands_match_etcdctl() {
    let before = &[("001", "for n in 1 2 3; do etcdctl put a $n; done")];
    let different = &[("037", CRASH), ("049", CRASH)];
    replay(&Recording {
        records: records!("maintenance_single"),
        before,
        different,
        revisions: false,
        ..PLAIN
    });
}

#[test]
fn member_commands_match_etcdctl() {
    // Some output formats don't show the id of an added member, so look it up.
    let before = &[
        ("010", "b0fc9743d8418906: etcdctl member list | grep unstarted | cut -d, -f1"),
        ("014", "c09298b7bbceaf1e: etcdctl member list | grep unstarted | cut -d, -f1"),
    ];
    let (records, first) = (records!("member_formats"), &["serve m1 2379 2380"]);
    const VOTER: &str = "3.5.30 and older make a voter of a learner whose URLs change, in their list";
    let different = &[("007", VOTER), ("019", VOTER)];
    replay(&Recording { records, first, before, different, unordered: true, ..PLAIN });
}

#[test]
fn version_output_matches_etcdctl() {
    let different = &[("005", "it is another program"), ("007", "completion came with 3.6")];
    replay(&Recording { records: records!("version"), different, ..PLAIN });
}

#[test]
fn user_and_role_commands_match_etcdctl() {
    let before = &[
        ("078", "etcdctl user add u7 --no-password"),
        ("194", "6a6ca1fb4826f125: etcdctl --user root:rootpw lease grant 100"),
        ("194", "etcdctl --user root:rootpw put other x --lease=6a6ca1fb4826f125"),
    ];
    let during = &[("160", "etcdctl --user u1:pw1 put foo w")];
    let different = &[
        ("044", LATER),
        ("057", LATER),
        ("078", "an empty password is refused"),
        ("103-104", LATER),
        ("126", LATER),
        ("128", LATER),
        ("159", LATER),
        ("161", LATER),
        ("165", LATER),
        ("171", LATER),
        ("174", LATER),
        ("176", LATER),
        ("179-180", LATER),
        ("182", LATER),
        ("184-189", LATER),
        ("191", LATER),
        ("193", LATER),
        ("196-200", LATER),
        ("207", LATER),
    ];
    let (records, first) = (records!("auth"), &["serve default 2379 2380 --bcrypt-cost 4"]);
    replay(&Recording { records, first, before, during, different, revisions: false, ..PLAIN });
}

#[test]
fn watch_command_matches_etcdctl() {
    const PAD: &str = "revision() { etcdctl get x -w json | grep -o '\"revision\":[0-9]*' | cut -d: -f2; }; \
                 until [ \"$(revision)\" = 76 ]; do etcdctl put pad x; done";
    let before = &[
        ("013", PAD),
        ("013", "for n in 1 2 3; do etcdctl put h $n; done; etcdctl del h"),
        ("031", "etcdctl compaction 80"),
    ];
    const ALL: &str = "etcdctl put w1 a; etcdctl put w1 b; etcdctl put w2 c; etcdctl del w1";
    const FOO: &str = "etcdctl put foo 1; etcdctl put barx 2; etcdctl del foo";
    let during = &[
        ("001", ALL),
        ("002", ALL),
        ("003", ALL),
        ("006", ALL),
        ("007", ALL),
        ("008", ALL),
        ("010", ALL),
        ("011", ALL),
        ("012", ALL),
        ("012", "etcdctl put zzz q"),
        ("017", "for n in 1 2 3; do etcdctl put h n$n; done"),
        ("018", "etcdctl put h x; etcdctl del h"),
        ("019", "etcdctl put h x"),
        ("020", "etcdctl put h x"),
        ("021", "etcdctl put h x"),
        ("022", "etcdctl put h x"),
        ("023", "etcdctl put h1 x"),
        ("036", FOO),
        ("037", FOO),
        ("038", FOO),
    ];
    let different = &[
        ("004", "the format is refused before the first event"),
        ("005", "a stream without ends of lines; the printer has a test"),
        ("009", "the same"),
        ("042", "tests/cli/ctl_cli.rs breaks a watch"),
    ];
    replay(&Recording { records: records!("watch"), before, during, different, revisions: false, ..PLAIN });
}

#[test]
fn lock_and_elect_commands_match_etcdctl() {
    const SEVERAL: &str = "tests/cli/ctl_lock.rs has several at a time";
    let different = &[
        ("014", "etcdctl leaves its leases to their end; ours are revoked"),
        ("015-019", SEVERAL),
        ("022-026", SEVERAL),
    ];
    replay(&Recording { records: records!("lock_elect"), different, revisions: false, ..PLAIN });
}

#[test]
fn check_and_make_mirror_commands_match_etcdctl() {
    let first = &[
        "serve default 2379 2380",
        "serve copy 3379 3380",
        "etcdctl put /a/2 two; etcdctl put /a/3 three; etcdctl put other y",
    ];
    const EMPTY: &str = "etcdctl --endpoints=127.0.0.1:3379 del '' --prefix";
    let before = &[
        ("006", EMPTY),
        ("008", EMPTY),
        ("010", EMPTY),
        ("019", "etcdctl put /etcdctl-check-perf/x y; etcdctl put /etcdctl-check-datascale/x y"),
        ("022", "etcdctl del /etcdctl-check- --prefix"),
    ];
    // Wait for the mirror's watch, which it creates after it has copied the existing keys.
    let during = &[("003", "true"), ("006", "true"), ("008", "true"), ("010", "true")];
    let different = &[
        ("013", "it takes half a minute"),
        ("021", "it takes a minute"),
        ("023", "it waits for a server without an end"),
    ];
    let (records, revisions) = (records!("mirror_check"), false);
    replay(&Recording { records, first, before, during, different, revisions, ..PLAIN });
}

const GLOBAL: Recording = Recording { records: records!("errors_global"), ..PLAIN };

#[test]
fn errors_without_a_server_match_etcdctl() {
    let different = &[("014", "etcdctl logs a failed stream with its stack")];
    replay(&Recording { range: ("001", "025"), first: &[], different, ..GLOBAL });
}

#[test]
fn global_flags_and_environment_variables_match_etcdctl() {
    const PLAINTEXT: &str = "our server answers that it speaks no TLS";
    let different = &[
        ("034", "it shows what Go's client has inside"),
        ("037", PLAINTEXT),
        ("042", PLAINTEXT),
        ("046", "it asks a DNS server, and tests/server/discovery has one"),
    ];
    replay(&Recording { range: ("026", "047"), first: &["serve default 2479 2480"], different, ..GLOBAL });
}

#[test]
fn output_with_an_exceeded_quota_matches_etcdctl() {
    let first = &["serve default 2379 2380 --quota-backend-bytes=65536"];
    replay(&Recording { range: ("048", "069"), first, different: &[("061-062", LATER)], ..GLOBAL });
}

#[test]
fn errors_for_oversized_requests_match_etcdctl() {
    let first = &["serve default 2379 2380 --max-request-bytes=1000 --max-txn-ops=2"];
    replay(&Recording { range: ("070", "072"), first, ..GLOBAL });
}

#[test]
fn server_startup_errors_match_etcd() {
    const LOG: &str = "the log gives the same reason in other words";
    let different = &[
        ("082", PORTS),
        ("083-084", LOG),
        ("086", PORTS),
        ("088", PORTS),
        ("089", "it is another program"),
        ("092", PORTS),
        ("093", LOG),
    ];
    replay(&Recording { range: ("073", "093"), first: &[], different, ..GLOBAL });
}

/// Expands to a shell command that transfers leadership to the member at the client port `$port`, to match the
/// recording.
macro_rules! lead {
    ($port:literal) => {
        concat!(
            "status() { etcdctl --endpoints=127.0.0.1:", $port, " endpoint status; }; until status | grep -q 'B, true'; do ",
            "etcdctl --endpoints=127.0.0.1:12379,127.0.0.1:22379,127.0.0.1:32379 move-leader $(status | cut -d' ' -f2 | tr -d ,); done"
        )
    };
}

/// The flags that the three initial members share.
macro_rules! three {
    () => {
        "--initial-cluster-token tok3 --initial-cluster \
         infra1=http://127.0.0.1:12380,infra2=http://127.0.0.1:22380,infra3=http://127.0.0.1:32380"
    };
}

#[test]
fn commands_on_a_three_member_cluster_match_etcdctl() {
    const DEADLINE: &str = "etcd's server answers at the client's own deadline";
    let first = &[
        concat!("serve infra1 12379 12380 ", three!()),
        concat!("serve infra2 22379 22380 ", three!()),
        concat!("serve infra3 32379 32380 ", three!()),
        lead!("32379"),
    ];
    let before = &[
        // A member accepts `member add` only after five seconds of connection to all peers, and any of the three may
        // get the request.
        (
            "038",
            "for at in 127.0.0.1:12379 127.0.0.1:22379 127.0.0.1:32379; do \
             until etcdctl --endpoints=$at member add m4 --peer-urls=http://127.0.0.1:12380 2>&1 | grep exists; \
             do sleep 0.1; done; done",
        ),
        (
            "051",
            concat!(
                "serve infra4 42379 42380 ",
                three!(),
                ",infra4=http://127.0.0.1:42380 --initial-cluster-state existing"
            ),
        ),
        ("051", "until etcdctl --endpoints=127.0.0.1:12379 member list | grep infra4; do sleep 0.1; done"),
        ("092", "stop infra3"),
        ("092", lead!("12379")),
        ("096", "stop infra2"),
        (
            "099",
            "until etcdctl --endpoints=127.0.0.1:12379 endpoint status | grep 'no leader'; do sleep 0.1; done",
        ),
    ];
    let different = &[
        ("032", "a matter of time: the members have just started"),
        ("085-087", "the recorder added members so fast that one got the id of another"),
        ("089", "as in etcd 3.7, three running voters of four may add a fifth"),
        ("097", DEADLINE),
        ("100", DEADLINE),
        ("103", "it takes 20 seconds"),
        ("107", "it takes a minute"),
    ];
    let (records, revisions, unordered) = (records!("cluster3"), false, true);
    replay(&Recording { records, first, before, different, revisions, unordered, ..PLAIN });
}

/// A shell script that creates the certificates and keys that the recorded commands expect under `tls/`.
const CERTIFICATES: &str = r#"
    mkdir tls; cd tls; new="-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes"
    for ca in ca ca2; do openssl req -x509 $new -subj /CN=$ca -keyout $ca.key -out $ca.pem; done
    issue() {
        openssl req $new -subj $3 -keyout $1.key -out $1.csr
        openssl x509 -req -CA $2.pem -CAkey $2.key -CAcreateserial -extfile <(echo subjectAltName=IP:127.0.0.1) -in $1.csr -out $1.pem
    }
    for name in server alice root ghost; do issue $name ca /CN=$name; done
    issue nocn ca /O=none; issue stranger ca2 /CN=alice
    openssl genrsa -out jwt.key 2048; openssl rsa -in jwt.key -pubout -out jwt.pub"#;

const TLS: Recording = Recording { records: records!("tls_jwt"), revisions: false, ..PLAIN };

macro_rules! secure {
    ($flags:literal) => {
        concat!(
            "serve t1 2379 2380 --listen-client-urls https://127.0.0.1:2379 --advertise-client-urls https://127.0.0.1:2379 ",
            $flags
        )
    };
}

#[test]
fn commands_over_tls_match_etcdctl() {
    let first = &[CERTIFICATES, secure!("--cert-file tls/server.pem --key-file tls/server.key")];
    const PLAINTEXT: &str = "our server answers that it speaks TLS";
    let different =
        &[("005", LATER), ("007", PLAINTEXT), ("013", "it is another version"), ("014", PLAINTEXT)];
    replay(&Recording { range: ("001", "015"), first, different, ..TLS });
}

#[test]
fn client_certificate_auth_matches_etcdctl() {
    const SERVE: &str = secure!(
        "--cert-file tls/server.pem --key-file tls/server.key --client-cert-auth --trusted-ca-file tls/ca.pem \
         --bcrypt-cost 4"
    );
    let different = &[
        ("016-017", "TLS 1.3 refuses certificates later, in other words"),
        ("019", "the same"),
        ("031", LATER),
    ];
    replay(&Recording { range: ("016", "040"), first: &[CERTIFICATES, SERVE], different, ..TLS });
}

#[test]
fn jwt_auth_matches_etcdctl() {
    const SERVE: &str = "serve default 2379 2380 \
         --auth-token jwt,pub-key=tls/jwt.pub,priv-key=tls/jwt.key,sign-method=RS256,ttl=6s --bcrypt-cost 4";
    let before = &[
        (
            "047",
            "curl -s http://127.0.0.1:2379/v3/auth/authenticate -d '{\"name\":\"alice\",\"password\":\"ap\"}' | jq -r .token >tok",
        ),
        (
            "055",
            "until curl -s -H \"Authorization: $(cat tok)\" http://127.0.0.1:2379/v3/kv/range -d '{\"key\":\"Zm9v\"}' | \
             grep 'invalid auth token'; do sleep 0.1; done",
        ),
    ];
    let different = &[("051-053", LATER), ("058-064", "the server says what is wrong with the setting")];
    replay(&Recording { range: ("041", "064"), first: &[CERTIFICATES, SERVE], before, different, ..TLS });
}

#[test]
fn commands_with_auto_tls_match_etcdctl() {
    let different = &[("065", LATER), ("067", "what the certificate says has another order")];
    replay(&Recording { range: ("065", "067"), first: &[secure!("--auto-tls")], different, ..TLS });
}
