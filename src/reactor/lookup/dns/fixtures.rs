//! A name server for tests.

#![allow(clippy::unwrap_used)]

use super::*;
use simple_dns::{ResourceRecord, rdata::SRV};

/// A response with these SRV records, each given as priority, weight, port and host.
pub(super) fn answer(question: &[u8], records: &[TestRecord], flags: PacketFlag) -> Vec<u8> {
    let mut response = Packet::parse(question).unwrap().into_reply();
    response.set_flags(flags);
    for &(priority, weight, port, host) in records {
        let data = RData::SRV(SRV {
            priority,
            weight,
            port,
            target: Name::new(host).unwrap(),
        });
        let name = response.questions[0].qname.clone();
        response.answers.push(ResourceRecord::new(name, CLASS::IN, 0, data));
    }
    response.build_bytes_vec_compressed().unwrap()
}

/// Priority, weight, port and host.
type TestRecord = (u16, u16, u16, &'static str);

/// Starts a name server that knows these names and returns NXDOMAIN for all others.
pub fn serve(known: Vec<(&'static str, Vec<TestRecord>)>) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            let mut reply = Packet::parse(&buffer[..length]).unwrap().into_reply();
            *reply.rcode_mut() = RCODE::NameError;
            let queried = reply.questions[0].qname.to_string();
            let found = known.iter().find(|(name, _)| *name == queried);
            let out = match found {
                Some((_, records)) => answer(&buffer[..length], records, PacketFlag::empty()),
                None => reply.build_bytes_vec().unwrap(),
            };
            // Send an unrelated datagram first.
            socket.send_to(&[0; 12], from).unwrap();
            socket.send_to(&out, from).unwrap();
        }
    });
    address
}
