//! Questions to DNS that the system's resolver does not ask: for records of any type, and for all names of an address.
//!
//! The name servers are those of `/etc/resolv.conf`, or the one that `KONTIKI_DNS=ADDRESS:PORT` names.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    time::Duration,
};

use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, rdata::RData};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UdpSocket},
    time::timeout,
};

/// Names a DNS server that is asked in place of the system's.
const SERVER: &str = "KONTIKI_DNS";

/// Looks up a name's records of one type; `read` takes in what it knows. An error is Go's sentence, also if there are none.
pub async fn lookup<T>(
    name: &str,
    kind: TYPE,
    read: impl Fn(RData<'_>) -> Option<T>,
) -> Result<Vec<T>, String> {
    let servers = Servers::known()?;
    let mut why = format!("lookup {name}: no such host");
    let Some(question) = question(name, kind) else { return Err(why) };
    for _ in 0..servers.rounds {
        for server in &servers.addresses {
            let answer = servers.ask(*server, &question).await;
            let answer = answer.as_ref().map_err(|error| match error.kind() {
                io::ErrorKind::TimedOut => "i/o timeout".into(),
                _ => error.to_string(),
            });
            match answer.and_then(|answer| records(answer, &read)) {
                Ok(found) if !found.is_empty() => return Ok(found),
                Ok(_) => return Err(format!("lookup {name} on {server}: no such host")),
                Err(error) => why = format!("lookup {name} on {server}: {error}"),
            }
        }
    }
    Err(why)
}

/// All names of an address; none if DNS does not answer. The system's resolver tells one of them.
pub async fn names_of(address: IpAddr) -> Vec<String> {
    let reversed = match address {
        IpAddr::V4(address) => {
            let [a, b, c, d] = address.octets();
            format!("{d}.{c}.{b}.{a}.in-addr.arpa")
        }
        IpAddr::V6(address) => {
            let digits = (0..32).map(|at| format!("{:x}.", address.to_bits() >> (4 * at) & 0xf));
            digits.collect::<String>() + "ip6.arpa"
        }
    };
    let name = |data: RData<'_>| match data {
        RData::PTR(name) => Some(name.0.to_string()),
        _ => None,
    };
    lookup(&reversed, TYPE::PTR, name).await.unwrap_or_default()
}

/// The question for a name's records; None if it is no name.
fn question(name: &str, kind: TYPE) -> Option<Vec<u8>> {
    let mut packet = Packet::new_query(rand::random());
    packet.set_flags(PacketFlag::RECURSION_DESIRED);
    packet.questions.push(Question::new(Name::new(name).ok()?, kind.into(), CLASS::IN.into(), false));
    packet.build_bytes_vec().ok()
}

/// Reads the records of an answer. There are none if there is no such name.
fn records<T>(answer: &[u8], read: impl Fn(RData<'_>) -> Option<T>) -> Result<Vec<T>, String> {
    let answer = Packet::parse(answer).map_err(|_| "cannot unmarshal DNS message".to_owned())?;
    match answer.rcode() {
        RCODE::NoError => Ok(answer.answers.into_iter().filter_map(|record| read(record.rdata)).collect()),
        RCODE::NameError => Ok(Vec::new()),
        _ => Err("server misbehaving".into()),
    }
}

/// The name servers, and how they are asked.
struct Servers {
    addresses: Vec<SocketAddr>,
    /// How long one may take to answer.
    patience: Duration,
    /// How often all are asked.
    rounds: u32,
}

/// The port of DNS.
const PORT: u16 = 53;
/// The largest answer over UDP.
const DATAGRAM_BYTES_MAX: usize = 4096;
/// The place of the flag that an answer was cut off, and the flag.
const FLAGS: usize = 2;
const TRUNCATED: u8 = 2;

impl Servers {
    fn known() -> Result<Self, String> {
        // Without such a file, the system asks this machine.
        let file = std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default();
        let (conf, _) = resolv_conf::Config::parse_with_errors(file.as_bytes());
        let mut addresses: Vec<SocketAddr> =
            conf.nameservers.iter().map(|server| SocketAddr::new(server.into(), PORT)).collect();
        if addresses.is_empty() {
            addresses.push(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT));
        }
        if let Ok(server) = std::env::var(SERVER) {
            let wrong = |_| format!("invalid {SERVER}={server:?}: expected the ADDRESS:PORT of a DNS server");
            addresses = vec![server.parse().map_err(wrong)?];
        }
        let patience = Duration::from_secs(conf.timeout.max(1).into());
        Ok(Self { addresses, patience, rounds: conf.attempts.max(1) })
    }

    /// Asks a server, over TCP if its answer is too long for UDP.
    async fn ask(&self, server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
        let answer = timeout(self.patience, ask_by_datagram(server, question)).await??;
        match answer[FLAGS] & TRUNCATED {
            0 => Ok(answer),
            _ => timeout(self.patience, ask_by_stream(server, question)).await?,
        }
    }
}

async fn ask_by_datagram(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let own: IpAddr = if server.is_ipv4() { [0_u8; 4].into() } else { [0_u8; 16].into() };
    let socket = UdpSocket::bind((own, 0)).await?;
    socket.connect(server).await?;
    socket.send(question).await?;
    let mut answer = vec![0; DATAGRAM_BYTES_MAX];
    loop {
        let length = socket.recv(&mut answer).await?;
        // Whatever else comes is an answer to nobody, or a forged one.
        if length >= question.len() && answer[..2] == question[..2] {
            answer.truncate(length);
            return Ok(answer);
        }
    }
}

async fn ask_by_stream(server: SocketAddr, question: &[u8]) -> io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(question.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), question].concat()).await?;
    let mut answer = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}
