//! A mock name server and an /etc that points to it, in a test's own network and mount namespaces.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString};
use std::net::{IpAddr, UdpSocket};
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io, ptr, thread};

use support::{confined::in_network_namespace, skipped};

const HEADER: usize = 12;
/// The resolver files in /etc. With them, an unanswered query blocks the C library for longer than any test waits.
const FILES: [(&str, &str); 4] = [
    ("resolv.conf", "nameserver 127.0.0.1\noptions timeout:30 attempts:5\n"),
    ("nsswitch.conf", "hosts: files dns\n"),
    ("hosts", ""),
    // host.conf lacks `multi on`, as in many container images.
    ("host.conf", ""),
];

/// The mock name server's response for a name. Unknown names get NXDOMAIN.
#[derive(Clone)]
pub enum DnsAnswer {
    Addresses(&'static [&'static str]),
    Pointers(&'static [&'static str]),
    /// An SRV record with this target and port.
    Service(&'static str, u16),
    /// The name server drops queries for the name.
    Silent,
    /// The name server responds with REFUSED.
    Refused,
}

/// The mock name server's zone, and the hosts file.
pub struct MockDnsZone {
    zone: Mutex<BTreeMap<String, DnsAnswer>>,
    queried: Mutex<Vec<String>>,
    etc: support::TestDirectory,
    is_stopped: AtomicBool,
}

/// Runs `test` in a network namespace where every process resolves names only through the mock name server and hosts
/// file.
pub fn with_resolver(test: impl FnOnce(&MockDnsZone) + Send + 'static) {
    in_network_namespace(move || {
        let resolver = Arc::new(MockDnsZone {
            zone: Mutex::default(),
            queried: Mutex::default(),
            etc: support::TestDirectory::create().expect("a temporary directory"),
            is_stopped: AtomicBool::new(false),
        });
        if let Err(error) = resolver.mount_files() {
            return skipped(&format!("a mount namespace: {error}"));
        }
        let socket = UdpSocket::bind("127.0.0.1:53").expect("the namespace is empty");
        let serving = resolver.clone();
        let server = thread::spawn(move || serving.serve(&socket));
        test(&resolver);
        resolver.is_stopped.store(true, Ordering::Relaxed);
        server.join().expect("the name server does not panic");
    });
}

fn mount(source: &CStr, target: &CStr, flags: libc::c_ulong) -> io::Result<()> {
    // SAFETY: both strings outlive the call; these flags need neither a type nor data.
    match unsafe { libc::mount(source.as_ptr(), target.as_ptr(), ptr::null(), flags, ptr::null()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

impl MockDnsZone {
    fn mount_files(&self) -> io::Result<()> {
        // SAFETY: the call takes numbers only.
        if unsafe { libc::unshare(libc::CLONE_NEWNS) } != 0 {
            return Err(io::Error::last_os_error());
        }
        // Make all mounts private, so that the bind mounts below do not propagate to the host.
        mount(c"none", c"/", libc::MS_REC | libc::MS_PRIVATE)?;
        for (name, text) in FILES {
            let path = self.etc.path().join(name);
            fs::write(&path, text)?;
            let (source, target) = (path.as_os_str().as_bytes(), format!("/etc/{name}"));
            if name != "host.conf" || fs::exists(&target)? {
                mount(&CString::new(source)?, &CString::new(target)?, libc::MS_BIND)?;
            }
        }
        Ok(())
    }

    /// Replaces the content of /etc/hosts.
    pub fn set_hosts(&self, text: &str) {
        fs::write(self.etc.path().join("hosts"), text).expect("the hosts file is written");
    }

    /// Sets the search domains, which are separated by spaces.
    pub fn set_search(&self, domains: &str) {
        let (name, text) = FILES[0];
        fs::write(self.etc.path().join(name), format!("{text}search {domains}\n")).expect("the file is written");
    }

    /// Replaces the records of a name, which is in lower case and has no trailing dot.
    pub fn set(&self, name: &str, records: DnsAnswer) {
        self.zone.lock().unwrap().insert(name.to_string(), records);
    }

    /// Whether a query for this name has arrived.
    pub fn was_queried(&self, name: &str) -> bool {
        self.queried.lock().unwrap().iter().any(|queried| queried == name)
    }

    fn serve(&self, socket: &UdpSocket) {
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        let mut query = [0; 512];
        while !self.is_stopped.load(Ordering::Relaxed) {
            if let Ok((length, from)) = socket.recv_from(&mut query)
                && let Some(response) = self.respond(&query[..length])
            {
                let _ = socket.send_to(&response, from);
            }
        }
    }

    fn respond(&self, query: &[u8]) -> Option<Vec<u8>> {
        let (mut labels, mut at) = (Vec::new(), HEADER);
        while query[at] != 0 {
            let end = at + 1 + usize::from(query[at]);
            labels.push(String::from_utf8_lossy(&query[at + 1..end]).to_lowercase());
            at = end;
        }
        let (name, kind) = (labels.join("."), query[at + 2]);
        let records = self.zone.lock().unwrap().get(&name).cloned();
        self.queried.lock().unwrap().push(name);
        let mut data: Vec<(u8, Vec<u8>)> = match records {
            Some(DnsAnswer::Silent) => return None,
            Some(DnsAnswer::Addresses(addresses)) => addresses.iter().copied().map(address_record).collect(),
            Some(DnsAnswer::Pointers(names)) => names.iter().copied().map(pointer_record).collect(),
            Some(DnsAnswer::Service(target, port)) => vec![service_record(target, port)],
            Some(DnsAnswer::Refused) | None => Vec::new(),
        };
        let code = match records {
            Some(DnsAnswer::Refused) => 5,
            Some(_) => 0,
            None => 3,
        };
        data.retain(|(found, _)| *found == kind);
        let header = [
            query[0],
            query[1],
            0x85,
            0x80 | code,
            0,
            1,
            0,
            data.len() as u8,
            0,
            0,
            0,
            0,
        ];
        let mut response = [&header, &query[HEADER..at + 5]].concat();
        for (_, data) in data {
            response.extend([0xc0, HEADER as u8, 0, kind, 0, 1, 0, 0, 0, 0, 0, data.len() as u8]);
            response.extend(data);
        }
        Some(response)
    }
}

fn address_record(address: &str) -> (u8, Vec<u8>) {
    match address.parse().expect("an address") {
        IpAddr::V4(address) => (1, address.octets().to_vec()),
        IpAddr::V6(address) => (28, address.octets().to_vec()),
    }
}

fn pointer_record(name: &str) -> (u8, Vec<u8>) {
    let labels = name.split('.').chain([""]);
    let labels = labels.flat_map(|label| [label.len() as u8].into_iter().chain(label.bytes()));
    (12, labels.collect())
}

fn service_record(target: &str, port: u16) -> (u8, Vec<u8>) {
    let priority_and_weight = [0; 4];
    (
        33,
        [&priority_and_weight[..], &port.to_be_bytes(), &pointer_record(target).1].concat(),
    )
}
