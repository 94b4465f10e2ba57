//! A name server for tests.

#![allow(clippy::unwrap_used)]

use super::*;

/// A response with these SRV records, each given as priority, weight, port and host.
pub(super) fn answer(question: &[u8], records: &[(u16, u16, u16, &str)], flags: u16) -> Vec<u8> {
    let mut out = question[..2].to_vec();
    for number in [RESPONSE | flags, 1, records.len() as u16, 0, 0] {
        out.extend_from_slice(&number.to_be_bytes());
    }
    out.extend_from_slice(&question[HEADER..]);
    for (priority, weight, port, host) in records {
        // The record's name is a pointer to the name in the question.
        out.extend_from_slice(&[192, HEADER as u8]);
        for number in [SRV, INTERNET, 0, 0] {
            out.extend_from_slice(&number.to_be_bytes());
        }
        let mut data = Vec::new();
        for number in [priority, weight, port] {
            data.extend_from_slice(&number.to_be_bytes());
        }
        for label in host.split('.') {
            data.push(label.len() as u8);
            data.extend_from_slice(label.as_bytes());
        }
        data.push(0);
        out.extend_from_slice(&(data.len() as u16).to_be_bytes());
        out.extend(data);
    }
    out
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
            let queried = name(&buffer[..length], HEADER).unwrap().0;
            let found = known.iter().find(|(name, _)| *name == queried);
            let out = match found {
                Some((_, records)) => answer(&buffer[..length], records, 0),
                None => answer(&buffer[..length], &[], 3),
            };
            // Send an unrelated datagram first.
            socket.send_to(&[0; 12], from).unwrap();
            socket.send_to(&out, from).unwrap();
        }
    });
    address
}
