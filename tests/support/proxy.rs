//! TCP proxies between members. Peers reach each member through a proxy that can stop forwarding in one or both
//! directions, like a network partition, add latency, or respond in its place.
//!
//! A cut applies to the traffic from one member to another, regardless of which opened the connection. Bytes in flight
//! and connection closes are held until the cut is healed, so a member sees only silence. A connection's owner is
//! looked up in the kernel, because not every peer request names its sender.
//!
//! That lookup must be cheap and must not delay forwarding. Members redial connections that stay silent, so a proxy
//! that falls behind gets ever more connections to look up, and falls further behind.

use std::{
    collections::BTreeMap,
    fs,
    io::{Error, Read, Result},
    net::{SocketAddr, TcpListener},
    ops::Range,
    path::PathBuf,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use socket2::{Socket, Type};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::watch,
};

use super::cluster::Cluster;
use super::server::Server;
use super::wait;

/// The most bytes that a proxy forwards at once.
const PIECE: usize = 64 * 1024;

/// Whether the traffic from the member at the first index to the member at the second is blocked.
type CutMatrix = Vec<Vec<bool>>;

/// A proxy in front of every member of a cluster. They run until the test process exits. If the test is failing,
/// dropping them prints what became of their connections.
pub struct PeerTrafficProxies(Arc<ProxyState>);

/// The state that the proxies of a cluster share.
struct ProxyState {
    cuts: watch::Sender<CutMatrix>,
    processes: Vec<AtomicU32>,
    /// The ID of the process that held each socket at the last scan, so that a burst of connections shares one.
    sockets: Mutex<BTreeMap<PathBuf, u32>>,
    delay_ms: AtomicU64,
    /// Each open connection has a receiver, and ends when this is replaced.
    severed: Mutex<watch::Sender<()>>,
    /// The members whose proxies respond themselves, and the response.
    interception: Mutex<(Range<usize>, String)>,
    intercepted: AtomicU64,
    /// How often each event occurred at the proxy of each member.
    events: Mutex<BTreeMap<(usize, String), u64>>,
}

impl PeerTrafficProxies {
    /// Routes the peer traffic of a cluster through proxies. Call this before it is bootstrapped.
    pub fn between(cluster: &mut Cluster) -> Self {
        let count = cluster.members.len();
        let state = Arc::new(ProxyState {
            cuts: watch::Sender::new(vec![vec![false; count]; count]),
            processes: (0..count).map(|_| AtomicU32::new(0)).collect(),
            sockets: Mutex::default(),
            delay_ms: AtomicU64::new(0),
            severed: Mutex::default(),
            interception: Mutex::default(),
            intercepted: AtomicU64::new(0),
            events: Mutex::default(),
        });
        for (to, member) in cluster.members.iter_mut().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            member.advertise_peers_at(listener.local_addr().expect("an address"));
            let proxy = PeerTrafficProxy {
                to,
                member: member.peer_address(),
                state: state.clone(),
            };
            thread::spawn(move || super::block_on(proxy.run(listener)));
        }
        Self(state)
    }

    /// Bootstraps an unstarted cluster behind proxies, and waits until it is healthy.
    pub fn start_cluster(cluster: &mut Cluster) -> Self {
        let proxies = Self::between(cluster);
        cluster.bootstrap();
        proxies.register_processes(cluster);
        cluster.wait();
        proxies
    }

    /// Registers the members' process ids. Connections from other processes are not forwarded.
    pub fn register_processes(&self, cluster: &Cluster) {
        self.register(&cluster.members);
    }

    pub fn register(&self, members: &[Server]) {
        for (process, member) in self.0.processes.iter().zip(members) {
            let id = if member.is_started() { member.process_id() } else { 0 };
            process.store(id, Ordering::SeqCst);
        }
    }

    /// Cuts the traffic from one member to another.
    pub fn cut(&self, from: usize, to: usize) {
        self.0.cuts.send_modify(|cuts| cuts[from][to] = true);
    }

    /// Adds this latency in each direction.
    pub fn delay(&self, time: Duration) {
        self.0.delay_ms.store(time.as_millis() as u64, Ordering::SeqCst);
    }

    /// Closes all connections between members. They may open new ones.
    pub fn sever(&self) {
        let severed = std::mem::take(&mut *self.0.severed.lock().expect("not poisoned"));
        severed.send_replace(());
        wait::until("the connections are closed", || severed.is_closed());
    }

    /// Makes the proxies of `members` respond to every request with this HTTP status and body.
    pub fn intercept(&self, members: Range<usize>, status: u16, body: &str) {
        let head = format!(
            "HTTP/1.1 {status} Proxy\r\nConnection: close\r\nContent-Length: {}",
            body.len()
        );
        *self.0.interception.lock().expect("not poisoned") = (members, format!("{head}\r\n\r\n{body}"));
        self.sever();
    }

    /// The number of such responses.
    pub fn intercepted(&self) -> u64 {
        self.0.intercepted.load(Ordering::SeqCst)
    }

    /// How many connections one member has opened to another.
    pub fn connections(&self, from: usize, to: usize) -> u64 {
        let events = self.0.events.lock().expect("not poisoned");
        events
            .get(&(to, format!("opened by member {from}")))
            .copied()
            .unwrap_or(0)
    }

    /// Unblocks the traffic between all members.
    pub fn heal(&self) {
        *self.0.interception.lock().expect("not poisoned") = Default::default();
        self.0
            .cuts
            .send_modify(|cuts| cuts.iter_mut().for_each(|cuts| cuts.fill(false)));
    }
}

impl Drop for PeerTrafficProxies {
    fn drop(&mut self) {
        if thread::panicking() {
            eprintln!(
                "--- proxies ---\ncuts: {:?}\nprocesses: {:?}",
                *self.0.cuts.borrow(),
                self.0.processes
            );
            for ((to, event), count) in self.0.events.lock().expect("not poisoned").iter() {
                eprintln!("to member {to}: {count} times {event}");
            }
        }
    }
}

/// The proxy in front of one member.
#[derive(Clone)]
struct PeerTrafficProxy {
    to: usize,
    member: String,
    state: Arc<ProxyState>,
}

impl PeerTrafficProxy {
    async fn run(self, listener: TcpListener) {
        listener.set_nonblocking(true).expect("a listener that does not block");
        let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                // Another test may have used up the file descriptors for a moment.
                Err(error) => {
                    self.count(format!("failed to accept: {error}"));
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    continue;
                }
            };
            self.count("accepted".into());
            let proxy = self.clone();
            let mut severed = self.state.severed.lock().expect("not poisoned").subscribe();
            tokio::spawn(async move {
                tokio::select! {
                    ended = proxy.forward(stream) => match ended {
                        Ok(()) => proxy.count("closed".into()),
                        Err(error) => proxy.count(error.to_string()),
                    },
                    _ = severed.changed() => proxy.count("severed".into()),
                }
            });
        }
    }

    fn count(&self, event: String) {
        let mut events = self.state.events.lock().expect("not poisoned");
        *events.entry((self.to, event)).or_default() += 1;
    }

    /// Forwards a connection until it is closed or fails.
    async fn forward(&self, mut stream: TcpStream) -> Result<()> {
        let (members, response) = self.state.interception.lock().expect("not poisoned").clone();
        if members.contains(&self.to) {
            stream.read_u8().await?;
            stream.write_all(response.as_bytes()).await?;
            self.state.intercepted.fetch_add(1, Ordering::SeqCst);
            return stream.read_to_end(&mut Vec::new()).await.map(drop);
        }
        let inode = socket_inode(stream.peer_addr()?, stream.local_addr()?)?;
        let state = self.state.clone();
        let owner = tokio::task::spawn_blocking(move || owner(&state, inode)).await?;
        let owner = owner.ok_or_else(|| Error::other("not opened by a registered process"))?;
        self.count(format!("opened by member {owner}"));
        let (mut outbound, mut inbound) = (self.link(owner, self.to), self.link(self.to, owner));
        outbound.open().await?;
        let other = TcpStream::connect(&self.member).await?;
        stream.set_nodelay(true)?;
        other.set_nodelay(true)?;
        let (from, to) = stream.into_split();
        let (other_from, other_to) = other.into_split();
        tokio::try_join!(outbound.forward(from, other_to), inbound.forward(other_from, to))?;
        Ok(())
    }

    fn link(&self, from: usize, to: usize) -> DirectedPeerLink<'_> {
        DirectedPeerLink {
            from,
            to,
            cuts: self.state.cuts.subscribe(),
            delay_ms: &self.state.delay_ms,
        }
    }
}

/// The index of the process that holds the socket with this inode.
fn owner(state: &ProxyState, inode: u32) -> Option<usize> {
    let wanted = PathBuf::from(format!("socket:[{inode}]"));
    let mut processes = state.processes.iter().map(|process| process.load(Ordering::SeqCst));
    let mut sockets = state.sockets.lock().expect("not poisoned");
    if !sockets.contains_key(&wanted) {
        sockets.clear();
        for process in processes.clone() {
            let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten();
            sockets.extend(files.filter_map(|file| Some((fs::read_link(file.ok()?.path()).ok()?, process))));
        }
    }
    processes.position(|process| sockets.get(&wanted) == Some(&process))
}

/// The inode of the open TCP socket with these local and remote addresses, from sock_diag(7). That is one hash lookup,
/// whereas `/proc/net/tcp` lists every socket of the machine, including the thousands that tests leave in TIME_WAIT.
fn socket_inode(local: SocketAddr, remote: SocketAddr) -> Result<u32> {
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else {
        return Err(Error::other("not an IPv4 address"));
    };
    let request: [&[u8]; 14] = [
        // `nlmsghdr`: length, type, flags, sequence number and port ID.
        &72_u32.to_ne_bytes(),
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &(libc::NLM_F_REQUEST as u16).to_ne_bytes(),
        &[0; 8],
        // `inet_diag_req_v2`: family, protocol, no extensions, all states.
        &[libc::AF_INET as u8, libc::IPPROTO_TCP as u8, 0, 0],
        &[0xff; 4],
        // `inet_diag_sockid`: ports, addresses of 16 bytes each, any interface, no cookie.
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 12],
        &[0; 4],
        &[0xff; 8],
    ];
    let mut kernel = Socket::new(
        libc::AF_NETLINK.into(),
        Type::DGRAM,
        Some(libc::NETLINK_SOCK_DIAG.into()),
    )?;
    kernel.send(&request.concat())?;
    let mut response = [0; 512];
    let length = kernel.read(&mut response)?;
    let word = |at: usize| response[at..at + 4].try_into().expect("four bytes");
    if length < 88 || response[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        let error = Error::from_raw_os_error(-i32::from_ne_bytes(word(16)));
        return Err(Error::other(format!("not found by sock_diag: {error}")));
    }
    // The last field of `inet_diag_msg`.
    match u32::from_ne_bytes(word(84)) {
        0 => Err(Error::other("abandoned before it was accepted")),
        inode => Ok(inode),
    }
}

/// One direction of the traffic between two members.
struct DirectedPeerLink<'a> {
    from: usize,
    to: usize,
    cuts: watch::Receiver<CutMatrix>,
    delay_ms: &'a AtomicU64,
}

impl DirectedPeerLink<'_> {
    /// Waits while the link is cut.
    async fn open(&mut self) -> Result<()> {
        let (from, to) = (self.from, self.to);
        let open = self.cuts.wait_for(|cuts| !cuts[from][to]).await;
        open.map(|_| ()).map_err(Error::other)
    }

    async fn forward(&mut self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> Result<()> {
        let mut piece = vec![0; PIECE];
        loop {
            self.open().await?;
            let read = from.read(&mut piece).await;
            match self.delay_ms.load(Ordering::SeqCst) {
                0 => {}
                time => tokio::time::sleep(Duration::from_millis(time)).await,
            }
            self.open().await?;
            match read? {
                0 => return to.shutdown().await,
                length => to.write_all(&piece[..length]).await?,
            }
        }
    }
}
