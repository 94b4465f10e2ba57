//! TCP proxies between members. Peers reach each member through a proxy that can stop forwarding in one or both
//! directions, like a network partition, or add latency.
//!
//! A cut applies to the traffic from one member to another, regardless of which opened the connection. Bytes in flight
//! and connection closes are held until the cut is healed, so a member sees only silence. A connection's owner is
//! looked up in `/proc`, because not every peer request names its sender.

use std::{
    fs,
    io::{Error, Result},
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener},
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::watch,
};

use super::cluster::Cluster;

/// The most bytes that a proxy forwards at once.
const PIECE: usize = 64 * 1024;

/// Whether the traffic from the member at the first index to the member at the second is blocked.
type CutMatrix = Vec<Vec<bool>>;

/// A proxy in front of every member of a cluster. They run until the test process exits.
pub struct PeerTrafficProxies {
    cuts: watch::Sender<CutMatrix>,
    processes: Arc<[AtomicU32]>,
    delay_ms: Arc<AtomicU64>,
    severed: watch::Sender<()>,
}

impl PeerTrafficProxies {
    /// Routes the peer traffic of a cluster through proxies. Call this before it is bootstrapped.
    pub fn between(cluster: &mut Cluster) -> Self {
        let count = cluster.members.len();
        let (cuts, _) = watch::channel(vec![vec![false; count]; count]);
        let processes: Arc<[AtomicU32]> = (0..count).map(|_| AtomicU32::new(0)).collect();
        let delay_ms = Arc::new(AtomicU64::new(0));
        let (severed, _) = watch::channel(());
        for (to, member) in cluster.members.iter_mut().enumerate() {
            let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
            member.advertise_peers_at(listener.local_addr().expect("an address"));
            let proxy = PeerTrafficProxy {
                to,
                member: member.peer_address(),
                cuts: cuts.clone(),
                processes: processes.clone(),
                delay_ms: delay_ms.clone(),
                severed: severed.clone(),
            };
            thread::spawn(move || proxy.run(listener));
        }
        Self {
            cuts,
            processes,
            delay_ms,
            severed,
        }
    }

    /// Registers the members' process ids. Connections from other processes are not forwarded.
    pub fn register_processes(&self, cluster: &Cluster) {
        for (process, member) in self.processes.iter().zip(&cluster.members) {
            let id = if member.is_started() { member.process_id() } else { 0 };
            process.store(id, Ordering::SeqCst);
        }
    }

    /// Cuts the traffic from one member to another.
    pub fn cut(&self, from: usize, to: usize) {
        self.cuts.send_modify(|cuts| cuts[from][to] = true);
    }

    /// Adds this latency in each direction.
    pub fn delay(&self, time: Duration) {
        self.delay_ms.store(time.as_millis() as u64, Ordering::SeqCst);
    }

    /// Closes all connections between members. They may open new ones.
    pub fn sever(&self) {
        self.severed.send_replace(());
    }

    /// Unblocks the traffic between all members.
    pub fn heal(&self) {
        self.cuts
            .send_modify(|cuts| cuts.iter_mut().for_each(|cuts| cuts.fill(false)));
    }
}

/// The proxy in front of one member.
struct PeerTrafficProxy {
    to: usize,
    member: String,
    cuts: watch::Sender<CutMatrix>,
    processes: Arc<[AtomicU32]>,
    delay_ms: Arc<AtomicU64>,
    severed: watch::Sender<()>,
}

impl PeerTrafficProxy {
    fn run(self, listener: TcpListener) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime for a proxy").block_on(async {
            listener.set_nonblocking(true).expect("a listener that does not block");
            let listener = tokio::net::TcpListener::from_std(listener).expect("a listener");
            while let Ok((stream, _)) = listener.accept().await {
                // If no member's process has the connecting socket, the connection has already been closed.
                let Ok(Some(from)) = self.owner(&stream) else { continue };
                let (outbound, inbound) = (self.link(from, self.to), self.link(self.to, from));
                let forwarding = forward(stream, self.member.clone(), outbound, inbound);
                let mut severed = self.severed.subscribe();
                tokio::spawn(async move {
                    tokio::select! {
                        _ = forwarding => {}
                        _ = severed.changed() => {}
                    }
                });
            }
        });
    }

    fn link(&self, from: usize, to: usize) -> DirectedPeerLink {
        let cuts = self.cuts.subscribe();
        let delay_ms = self.delay_ms.clone();
        DirectedPeerLink {
            from,
            to,
            cuts,
            delay_ms,
        }
    }

    /// The member that opened a connection.
    fn owner(&self, stream: &TcpStream) -> Result<Option<usize>> {
        let Some(inode) = inode(stream.peer_addr()?, stream.local_addr()?)? else {
            return Ok(None);
        };
        let wanted = format!("socket:[{inode}]");
        let holds = |process: &AtomicU32| {
            let Ok(files) = fs::read_dir(format!("/proc/{}/fd", process.load(Ordering::SeqCst))) else {
                return false;
            };
            let mut targets = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
            targets.any(|target| target.as_os_str() == wanted.as_str())
        };
        Ok(self.processes.iter().position(holds))
    }
}

/// The inode of the socket that is bound here and connected outbound.
fn inode(bound: SocketAddr, connected: SocketAddr) -> Result<Option<String>> {
    let text = |address: SocketAddr| match address {
        SocketAddr::V4(address) => Ok(hexadecimal(address)),
        SocketAddr::V6(_) => Err(Error::other("not an IPv4 address")),
    };
    let (bound, connected) = (text(bound)?, text(connected)?);
    let table = fs::read_to_string("/proc/net/tcp")?;
    let found = table.lines().find_map(|line| {
        let mut columns = line.split_whitespace().skip(1);
        let is_match = columns.next() == Some(&bound) && columns.next() == Some(&connected);
        is_match.then(|| columns.nth(6)).flatten()
    });
    Ok(found.map(str::to_string))
}

/// An address in the format of `/proc/net/tcp`.
fn hexadecimal(address: SocketAddrV4) -> String {
    let number = u32::from_ne_bytes(Ipv4Addr::octets(address.ip()));
    format!("{number:08X}:{:04X}", address.port())
}

/// One direction of the traffic between two members.
struct DirectedPeerLink {
    from: usize,
    to: usize,
    cuts: watch::Receiver<CutMatrix>,
    delay_ms: Arc<AtomicU64>,
}

impl DirectedPeerLink {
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

/// Forwards a connection until it is closed or fails.
async fn forward(
    stream: TcpStream,
    member: String,
    mut outbound: DirectedPeerLink,
    mut inbound: DirectedPeerLink,
) -> Result<()> {
    outbound.open().await?;
    let other = TcpStream::connect(member).await?;
    stream.set_nodelay(true)?;
    other.set_nodelay(true)?;
    let (from, to) = stream.into_split();
    let (other_from, other_to) = other.into_split();
    tokio::try_join!(outbound.forward(from, other_to), inbound.forward(other_from, to))?;
    Ok(())
}
