//! A blocking DNS client for SRV and PTR records (RFC 1035, RFC 2782).
//!
//! The C library resolves names to addresses. It has no call for SRV records, and returns only one PTR record.
//! `simple_dns` encodes and parses the messages.

use crate::limits::client::DNS_MESSAGE_BYTES_MAX;
use crate::socket::connect_any;
use ringd_config::urls::literal_address;
use simple_dns::rdata::RData;
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};
use socket2::Socket;
use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

/// How long the DNS client waits for one name server, unless resolv.conf says otherwise.
const DNS_TIMEOUT: Duration = Duration::from_secs(5);
/// How often the DNS client tries all name servers, unless resolv.conf says otherwise.
const DNS_ATTEMPTS: u32 = 2;

/// An SRV record. Also holds the target of a PTR record, with all numbers 0.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SrvRecord {
    /// Targets with a lower number are preferred.
    pub priority: u16,
    /// The share among the targets of one priority.
    pub weight: u16,
    /// The port.
    pub port: u16,
    /// The target host, without a trailing dot.
    pub host: String,
}

/// Why a DNS query has found no records. If several servers have failed, the error is that of the last one.
#[derive(Debug, thiserror::Error)]
pub enum DnsError {
    #[error("lookup {name}: no such host")]
    NoSuchHost { name: String },
    #[error("lookup {name} on {server}: {failure}")]
    Server {
        name: String,
        server: SocketAddr,
        failure: ServerFailure,
    },
    /// The resolver was created without servers, which the system's resolver never is.
    #[error("no name server is configured")]
    NoServers,
}

/// Why a name server has given no usable response.
#[derive(Debug, thiserror::Error)]
pub enum ServerFailure {
    #[error("server returned RCODE {0:?}")]
    Code(RCODE),
    #[error("truncated response")]
    Truncated,
    #[error(transparent)]
    Io(io::Error),
}

/// A stub resolver.
pub struct Resolver {
    servers: Vec<SocketAddr>,
    /// The search domains, and `ndots`: a name with at least that many dots is first tried as an absolute name.
    search: Vec<String>,
    dots: usize,
    /// The timeout per server, and the number of rounds over all servers.
    timeout: Duration,
    attempts: u32,
    /// Whether to use only TCP (`use-vc`).
    is_tcp_only: bool,
}

impl Resolver {
    /// The resolver configured in `/etc/resolv.conf`. Defaults to the name server on localhost.
    pub fn of_system() -> Resolver {
        Resolver::of(&std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default())
    }

    /// Parses resolv.conf(5).
    fn of(configuration: &str) -> Resolver {
        let mut resolver = Resolver::with(Vec::new());
        for line in configuration.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => {
                    let server = words.next().and_then(|server| literal_address(server, 53)?.ok());
                    resolver.servers.extend(server);
                }
                // The last `search` or `domain` line wins.
                Some("search" | "domain") => resolver.search = words.map(str::to_string).collect(),
                Some("options") => words.for_each(|option| resolver.set_option(option)),
                _ => {}
            }
        }
        if resolver.servers.is_empty() {
            resolver.servers.push(SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 53));
        }
        resolver
    }

    /// Applies one entry of an `options` line, within the bounds of resolv.conf(5).
    fn set_option(&mut self, option: &str) {
        let (name, value) = option.split_once(':').unwrap_or((option, ""));
        match (name, value.parse::<u32>()) {
            ("ndots", Ok(dots)) => self.dots = dots as usize,
            ("timeout", Ok(seconds)) => self.timeout = Duration::from_secs(seconds.clamp(1, 30).into()),
            ("attempts", Ok(attempts)) => self.attempts = attempts.clamp(1, 5),
            ("use-vc", _) => self.is_tcp_only = true,
            _ => {}
        }
    }

    /// Creates a resolver for these name servers, with default options.
    pub fn with(servers: Vec<SocketAddr>) -> Resolver {
        Resolver {
            servers,
            search: Vec::new(),
            dots: 1,
            timeout: DNS_TIMEOUT,
            attempts: DNS_ATTEMPTS,
            is_tcp_only: false,
        }
    }

    /// The names in all PTR records of an address. Fails if there are none.
    pub(super) fn names_of(&self, address: IpAddr) -> Result<Vec<String>, DnsError> {
        let found = self.records(&reverse_name(address), TYPE::PTR)?;
        Ok(found.into_iter().map(|record| record.host).collect())
    }

    /// The SRV records of a name, ordered by priority and weight. Fails if there are none.
    pub fn srv_records(&self, name: &str) -> Result<Vec<SrvRecord>, DnsError> {
        let found = self.names(name).into_iter().map(|name| self.records(&name, TYPE::SRV));
        let mut problem = DnsError::NoServers;
        for records in found {
            match records {
                Ok(records) => return Ok(records),
                Err(error) => problem = error,
            }
        }
        Err(problem)
    }

    /// The absolute names that the search domains make of a name, in order. Empty if there is nothing to search.
    pub(super) fn search_list(&self, name: &str) -> Vec<String> {
        let names = Some(self.names(name)).filter(|names| names.len() > 1);
        let absolute = |name: String| format!("{}.", name.trim_end_matches('.'));
        names.into_iter().flatten().map(absolute).collect()
    }

    /// The candidates for a name after applying the search domains, in order.
    fn names(&self, name: &str) -> Vec<String> {
        if name.ends_with('.') {
            return vec![name.to_string()];
        }
        let mut names: Vec<String> = self.search.iter().map(|domain| format!("{name}.{domain}")).collect();
        let is_long = name.matches('.').count() >= self.dots;
        names.insert(if is_long { 0 } else { names.len() }, name.to_string());
        names
    }

    fn records(&self, name: &str, kind: TYPE) -> Result<Vec<SrvRecord>, DnsError> {
        let mut last = DnsError::NoServers;
        for _ in 0..self.attempts {
            for &server in &self.servers {
                let failure = match self.query(server, name, kind) {
                    Ok(DnsResponse::Records(records)) if !records.is_empty() => return Ok(records),
                    Ok(DnsResponse::Records(_) | DnsResponse::Code(RCODE::NameError)) => {
                        return Err(DnsError::NoSuchHost { name: name.to_string() });
                    }
                    Ok(DnsResponse::Code(code)) => ServerFailure::Code(code),
                    Ok(DnsResponse::Truncated) => ServerFailure::Truncated,
                    Err(error) => ServerFailure::Io(error),
                };
                let name = name.to_string();
                last = DnsError::Server { name, server, failure };
            }
        }
        Err(last)
    }

    fn query(&self, server: SocketAddr, name: &str, kind: TYPE) -> io::Result<DnsResponse> {
        let id = rand::random();
        let question = question(id, name, kind).ok_or_else(|| io::Error::other("not a valid DNS name"))?;
        if !self.is_tcp_only {
            match over_udp(server, &question, Instant::now() + self.timeout)? {
                DnsResponse::Truncated => {}
                answer => return Ok(answer),
            }
        }
        over_tcp(server, &question, Instant::now() + self.timeout)
    }
}

/// The name under which the PTR records of an address are found.
fn reverse_name(address: IpAddr) -> String {
    match address {
        IpAddr::V4(address) => format!("{}.in-addr.arpa", Ipv4Addr::from_bits(address.to_bits().swap_bytes())),
        IpAddr::V6(address) => {
            let nibbles = (0..32).map(|at| format!("{:x}.", (address.to_bits() >> (4 * at)) & 15));
            nibbles.collect::<String>() + "ip6.arpa"
        }
    }
}

/// A parsed DNS response.
#[derive(Debug, PartialEq, Eq)]
enum DnsResponse {
    Records(Vec<SrvRecord>),
    Truncated,
    Code(RCODE),
}

fn time_left(deadline: Instant) -> io::Result<Option<Duration>> {
    let left = deadline.saturating_duration_since(Instant::now());
    if left.is_zero() {
        Err(io::ErrorKind::TimedOut.into())
    } else {
        Ok(Some(left))
    }
}

fn over_udp(server: SocketAddr, question: &[u8], deadline: Instant) -> io::Result<DnsResponse> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (std::net::Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any)?;
    socket.connect(server)?;
    socket.send(question)?;
    let mut buffer = [0; DNS_MESSAGE_BYTES_MAX];
    loop {
        socket.set_read_timeout(time_left(deadline)?)?;
        let length = match socket.recv(&mut buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
            received => received?,
        };
        // Ignore datagrams that do not match the question.
        if let Some(answer) = read(&buffer[..length], question) {
            return Ok(answer);
        }
    }
}

fn over_tcp(server: SocketAddr, question: &[u8], deadline: Instant) -> io::Result<DnsResponse> {
    let mut socket = connect_any(&[server.into()], deadline)?;
    let length = (question.len() as u16).to_be_bytes();
    // A DNS query always fits the socket's send buffer.
    socket.write_all(&[&length, question].concat())?;
    let mut length = [0; 2];
    fill(&mut socket, &mut length, deadline)?;
    let mut message = vec![0; usize::from(u16::from_be_bytes(length))];
    fill(&mut socket, &mut message, deadline)?;
    read(&message, question).ok_or_else(|| io::Error::other("malformed DNS response"))
}

fn fill(socket: &mut Socket, mut buffer: &mut [u8], deadline: Instant) -> io::Result<()> {
    while !buffer.is_empty() {
        socket.set_read_timeout(time_left(deadline)?)?;
        match socket.read(buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => buffer = &mut buffer[length..],
        }
    }
    Ok(())
}

fn question(id: u16, name: &str, kind: TYPE) -> Option<Vec<u8>> {
    // The library would skip an empty label, and so ask for another name.
    if name.trim_end_matches('.').split('.').any(str::is_empty) {
        return None;
    }
    let mut query = Packet::new_query(id);
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions = vec![Question::new(
        Name::new(name).ok()?,
        kind.into(),
        CLASS::IN.into(),
        false,
    )];
    query.build_bytes_vec().ok()
}

/// Parses a response. Returns `None` if it is malformed or does not match the question.
fn read(message: &[u8], question: &[u8]) -> Option<DnsResponse> {
    let query = Packet::parse(question).ok()?;
    // The header is read first, because a truncated message may end within a record.
    if header_buffer::id(message).ok()? != query.id()
        || !header_buffer::has_flags(message, PacketFlag::RESPONSE).ok()?
    {
        return None;
    }
    let code = header_buffer::rcode(message).ok()?;
    if code != RCODE::NoError {
        return Some(DnsResponse::Code(code));
    }
    if header_buffer::has_flags(message, PacketFlag::TRUNCATION).ok()? {
        return Some(DnsResponse::Truncated);
    }
    let response = Packet::parse(message).ok()?;
    // PTR records affect access control, so the response has to repeat the DNS question, not just its ID.
    let asked = query.questions.first()?;
    let repeated = response.questions.first()?;
    if repeated.qname != asked.qname || repeated.qtype != asked.qtype || repeated.qclass != asked.qclass {
        return None;
    }
    let answers = response.answers.iter().filter(|answer| answer.match_qtype(asked.qtype));
    let mut records: Vec<_> = answers.filter_map(|answer| record(&answer.rdata)).collect();
    records.sort_by_key(|record| (record.priority, u16::MAX - record.weight));
    Some(DnsResponse::Records(records))
}

fn record(data: &RData<'_>) -> Option<SrvRecord> {
    match data {
        RData::SRV(service) => Some(SrvRecord {
            priority: service.priority,
            weight: service.weight,
            port: service.port,
            host: service.target.to_string(),
        }),
        RData::PTR(pointer) => Some(SrvRecord {
            host: pointer.0.to_string(),
            ..SrvRecord::default()
        }),
        _ => None,
    }
}

#[cfg(any(test, feature = "testing"))]
pub mod fixtures;

#[cfg(test)]
mod tests {
    use super::fixtures::{answer, serve};
    use super::*;

    #[test]
    fn srv_records_are_ordered_by_priority_and_weight() {
        let records = vec![(2, 0, 1, "c.example"), (1, 1, 2, "b.example"), (1, 9, 3, "a.example")];
        let server = serve(vec![("_etcd-server._tcp.example", records)]);
        let resolver = Resolver::with(vec![server]);
        let found = resolver.srv_records("_etcd-server._tcp.example").unwrap();
        let hosts: Vec<_> = found.iter().map(|record| (&*record.host, record.port)).collect();
        assert_eq!(hosts, [("a.example", 3), ("b.example", 2), ("c.example", 1)]);
        assert!(
            resolver
                .srv_records("_other._tcp.example")
                .unwrap_err()
                .to_string()
                .contains("no such host")
        );
        assert!(resolver.srv_records("_etcd-server._tcp..example").is_err());
    }

    #[test]
    fn truncated_response_is_retried_over_tcp() {
        // Find a port that is free for both UDP and TCP.
        let (socket, listener) = std::iter::repeat_with(|| UdpSocket::bind("127.0.0.1:0").unwrap())
            .find_map(|socket| {
                let listener = std::net::TcpListener::bind(socket.local_addr().unwrap()).ok()?;
                Some((socket, listener))
            })
            .unwrap();
        let address = socket.local_addr().unwrap();
        std::thread::spawn(move || {
            let mut buffer = [0; 512];
            let (length, from) = socket.recv_from(&mut buffer).unwrap();
            let mut truncated = answer(&buffer[..length], &[(0, 0, 7, "a.example")], PacketFlag::TRUNCATION);
            truncated.pop();
            socket.send_to(&truncated, from).unwrap();
            let (mut stream, _) = listener.accept().unwrap();
            let mut question = vec![0; length + 2];
            stream.read_exact(&mut question).unwrap();
            let out = answer(&question[2..], &[(0, 0, 7, "a.example")], PacketFlag::empty());
            stream.write_all(&(out.len() as u16).to_be_bytes()).unwrap();
            stream.write_all(&out).unwrap();
        });
        let found = Resolver::with(vec![address]).srv_records("x.example").unwrap();
        assert_eq!(found[0].port, 7);
    }

    #[test]
    fn name_servers_are_read_from_resolv_conf() {
        let of = |text| Resolver::of(text).servers;
        let expected: Vec<SocketAddr> = vec!["10.0.0.1:53".parse().unwrap(), "[::1]:53".parse().unwrap()];
        assert_eq!(
            of("# x\nsearch a\nnameserver 10.0.0.1\nnameserver ::1\nnameserver x\n"),
            expected
        );
        assert_eq!(of(""), ["127.0.0.1:53".parse().unwrap()]);
    }

    #[test]
    fn short_names_use_the_search_domains() {
        let pod =
            Resolver::of("search old\nsearch default.svc.cluster.local cluster.local\noptions timeout:1 ndots:5\n");
        let name = "_etcd-server._tcp.etcd";
        let [first, second] = ["default.svc.cluster.local", "cluster.local"].map(|domain| format!("{name}.{domain}"));
        assert_eq!(pod.names(name), [&first, &second, name]);
        assert_eq!(pod.names("etcd."), ["etcd."]);
        let host = Resolver::of("search example.com\n");
        assert_eq!(host.names(name), [name, &format!("{name}.example.com")]);
    }

    #[test]
    fn reverse_names_list_the_address_backwards() {
        assert_eq!(reverse_name("10.1.2.3".parse().unwrap()), "3.2.1.10.in-addr.arpa");
        let expected = format!("b.1.{}d.f.ip6.arpa", "0.".repeat(28));
        assert_eq!(reverse_name("fd00::1b".parse().unwrap()), expected);
    }

    #[test]
    fn ptr_response_yields_the_names_of_its_ptr_records() {
        let question = question(7, "1.0.0.127.in-addr.arpa", TYPE::PTR).unwrap();
        let with_srv = answer(&question, &[(0, 0, 7, "other.example")], PacketFlag::empty());
        let mut response = Packet::parse(&with_srv).unwrap();
        for host in ["a.example", "b.example"] {
            let mut pointer = response.answers[0].clone();
            pointer.rdata = RData::PTR(Name::new(host).unwrap().into());
            response.answers.push(pointer);
        }
        let message = response.build_bytes_vec_compressed().unwrap();
        let Some(DnsResponse::Records(records)) = read(&message, &question) else {
            panic!("no records");
        };
        let hosts = Vec::from_iter(records.iter().map(|record| &record.host));
        assert_eq!(hosts, ["a.example", "b.example"]);
    }

    #[test]
    fn malformed_responses_are_rejected() {
        let question = question(7, "a.example", TYPE::SRV).unwrap();
        let whole = answer(&question, &[(0, 0, 7, "b.example")], PacketFlag::empty());
        assert!(matches!(read(&whole, &question), Some(DnsResponse::Records(_))));
        for length in 0..whole.len() {
            assert!(
                !matches!(read(&whole[..length], &question), Some(DnsResponse::Records(records)) if !records.is_empty())
            );
        }
        let mut looping = whole.clone();
        // Make the name in the DNS answer a compression pointer to itself.
        let at = question.len();
        looping[at..at + 2].copy_from_slice(&[192, at as u8]);
        assert_eq!(read(&looping, &question), None);
        for (id, name, kind) in [
            (8, "a.example", TYPE::SRV),
            (7, "b.example", TYPE::SRV),
            (7, "a.example", TYPE::PTR),
        ] {
            assert_eq!(read(&whole, &super::question(id, name, kind).unwrap()), None);
        }
    }
}
