//! A fake DNS server that serves SRV and PTR records over UDP and TCP, for tests of code that resolves names. It uses a
//! different DNS library from Kontiki's resolver.

use simple_dns::{
    CLASS, Name, Packet, PacketFlag, RCODE, ResourceRecord,
    rdata::{PTR, RData, SRV},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, UdpSocket},
};

/// A DNS record of the fake server: (queried name, target host, port). It is an SRV record, or a PTR record if the port
/// is 0.
pub type Record = (&'static str, &'static str, u16);

/// The maximum size in bytes of a DNS response over UDP. A longer one is sent without records and flagged as truncated.
const DATAGRAM_BYTES_MAX: usize = 512;

/// Starts a DNS server for `records` on a loopback port, and returns its address. It runs until the test ends.
pub async fn serve(records: Vec<Record>) -> String {
    let (listener, socket) = loop {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        if let Ok(socket) = UdpSocket::bind(listener.local_addr().expect("it is bound")).await {
            break (listener, socket);
        }
    };
    let address = socket.local_addr().expect("it is bound").to_string();
    tokio::spawn(serve_tcp(listener, records.clone()));
    tokio::spawn(async move {
        let mut buffer = [0; 1500];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let answer = answer(&buffer[..length], &records, DATAGRAM_BYTES_MAX);
            socket.send_to(&answer, client).await.expect("it is near");
        }
    });
    address
}

async fn serve_tcp(listener: TcpListener, records: Vec<Record>) {
    while let Ok((mut stream, _)) = listener.accept().await {
        let exchange = async {
            let mut question = vec![0; stream.read_u16().await?.into()];
            stream.read_exact(&mut question).await?;
            let answer = answer(&question, &records, u16::MAX.into());
            stream.write_u16(answer.len() as u16).await?;
            stream.write_all(&answer).await
        };
        // Ignore errors: a client that has given up will retry.
        let _ = exchange.await;
    }
}

fn answer(question: &[u8], records: &[Record], bytes_max: usize) -> Vec<u8> {
    let question = Packet::parse(question).expect("a question");
    let asked = question.questions[0].qname.clone();
    let name = asked.to_string();
    let mut answer = question.into_reply();
    for (_, host, port) in records.iter().filter(|record| record.0 == name) {
        let target = Name::new(host).expect("a name");
        let data = match port {
            0 => RData::PTR(PTR(target)),
            port => RData::SRV(SRV { priority: 0, weight: 0, port: *port, target }),
        };
        answer.answers.push(ResourceRecord::new(asked.clone(), CLASS::IN, 60, data));
    }
    if answer.answers.is_empty() {
        *answer.rcode_mut() = RCODE::NameError;
    }
    if answer.build_bytes_vec().expect("it fits").len() > bytes_max {
        answer.answers.clear();
        answer.set_flags(PacketFlag::TRUNCATION);
    }
    answer.build_bytes_vec().expect("it fits")
}
