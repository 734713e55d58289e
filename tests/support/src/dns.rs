//! A DNS server with SRV and PTR records.

use simple_dns::{
    CLASS, Name, Packet, RCODE, ResourceRecord,
    rdata::{PTR, RData, SRV},
};
use tokio::net::UdpSocket;

/// A record: its name, a host and its port. Port 0 makes it a PTR record.
pub type Record = (&'static str, &'static str, u16);

/// Serves until the test ends; returns its address.
pub async fn serve(records: Vec<Record>) -> String {
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
    let address = socket.local_addr().expect("it is bound").to_string();
    tokio::spawn(async move {
        let mut buffer = [0; 1500];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let question = Packet::parse(&buffer[..length]).expect("a question");
            socket.send_to(&answer(question, &records), client).await.expect("it is near");
        }
    });
    address
}

fn answer(question: Packet<'_>, records: &[Record]) -> Vec<u8> {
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
    answer.build_bytes_vec().expect("it fits")
}
