//! The job on ringd's reactor, arranged as in the server: connections on a serve core, the file on a log core, and a
//! mailbox between them. The two threads share one CPU, as much as the other runtimes get.

use crate::commit::GroupCommit;
use crate::job::{self, Job, REQUEST_BYTES};
use ringd::io::buffer::AlignedBuffer;
use ringd::io::disk::{Disk, OpenMode, Operation};
use ringd::reactor::accept::{AcceptedReceiver, AcceptorThread, ConnectionPlacement, ConnectionTargetCore};
use ringd::reactor::disk::DiskOptions;
use ringd::reactor::log::{DiskBackend, LogReactor};
use ringd::reactor::mailbox::{Receiver, Sender, mailbox};
use ringd::reactor::serve::{DoorbellWaiter, ReactorThreadOptions, ServeCore, SocketStream, spawn};
use ringd::reactor::socket::{ListenAddress, ListenOptions};
use ringd::reactor::start::{self, IoBackendKind};
use ringd::reactor::{Doorbell, ListenSocket};
use std::error::Error;
use std::path::Path;
use std::rc::Rc;
use std::sync::mpsc;

/// A write request to the log core: the file offset and the bytes.
type WriteRequest = (u64, AlignedBuffer);

/// The mailbox capacity. Only one write is in flight at a time.
const MAILBOX: usize = 2;

pub fn serve(job: &Job) -> Result<(), Box<dyn Error>> {
    start::choose(Some(IoBackendKind::IoUring), 1)?;
    let [serve_bell, accepted_bell, log_bell, acceptor_bell] =
        ["serve", "accepted", "log", "accept"].map(Doorbell::new);
    let (serve_bell, accepted_bell, log_bell) = (serve_bell?, accepted_bell?, log_bell?);
    let acceptor_bell = acceptor_bell?;
    let (write_sender, write_receiver) = mailbox([MAILBOX], &log_bell, &serve_bell);
    let (done, written) = mailbox([MAILBOX], &serve_bell, &log_bell);
    let (give_connections, connections) = mpsc::channel();
    let writes = !job.no_write;
    let options = ReactorThreadOptions {
        name: "serve".to_string(),
        ..ReactorThreadOptions::default()
    };
    let core = ServeCore::start(options, move || async move {
        let commits = GroupCommit::new(writes);
        spawn(write(
            commits.clone(),
            write_sender,
            written,
            DoorbellWaiter::new(&serve_bell),
        ));
        if let Ok((accepted, bell)) = connections.recv() {
            accept(accepted, DoorbellWaiter::new(&bell), commits).await;
        }
    })?;
    let (target, accepted) = ConnectionTargetCore::new(core.clock(), &accepted_bell, &acceptor_bell);
    give_connections.send((accepted, accepted_bell))?;
    let listener = ListenSocket::bind(&ListenAddress::Tcp(job.listen), ListenOptions::default())?;
    let address = listener.local_address();
    let _acceptor = AcceptorThread::start(
        vec![(listener, ConnectionPlacement::LeastLoaded)],
        vec![target],
        &acceptor_bell,
    )?;
    job::announce(address);
    run_log(&job.path(), &log_bell, write_receiver, done)
}

async fn accept(mut accepted: AcceptedReceiver, mut bell: DoorbellWaiter, commits: Rc<GroupCommit>) {
    loop {
        match accepted.pop() {
            Some(connection) => spawn(converse(SocketStream::from_socket(connection.socket), commits.clone())),
            None => bell.wait_unless(|| !accepted.is_empty()).await,
        }
    }
}

/// Serves one connection until the client disconnects.
async fn converse(stream: SocketStream, commits: Rc<GroupCommit>) {
    let mut received = Vec::with_capacity(REQUEST_BYTES);
    while let Ok(bytes) = stream.receive().await
        && !bytes.is_empty()
    {
        received.extend_from_slice(&bytes);
        while let Some(request) = received.first_chunk() {
            if stream.write_all(&commits.answer(request).await).await.is_err() {
                return;
            }
            received.drain(..REQUEST_BYTES);
        }
    }
}

/// The serve core's side of the writes.
async fn write(
    commits: Rc<GroupCommit>,
    mut write_sender: Sender<WriteRequest, 1>,
    mut written: Receiver<(), 1>,
    mut bell: DoorbellWaiter,
) {
    loop {
        let write = commits.next_write().await;
        let mut buffer = AlignedBuffer::zeroed(write.length());
        write.fill(&mut buffer);
        if let Err(refused) = write_sender.send(0, (write.offset(), buffer)) {
            job::exit_on_write_error(refused);
        }
        while written.pop().is_none() {
            bell.wait_unless(|| !written.is_empty()).await;
        }
        write.end();
    }
}

/// The log core's event loop.
fn run_log(
    path: &Path,
    bell: &Doorbell,
    mut write_receiver: Receiver<WriteRequest, 1>,
    mut done: Sender<(), 1>,
) -> Result<(), Box<dyn Error>> {
    let mut reactor = LogReactor::new(DiskBackend::default(), DiskOptions::default(), bell)?;
    let (file, _) = reactor.disk().open(path, OpenMode::Existing)?;
    let mut completions = Vec::new();
    loop {
        reactor.begin_turn();
        while let Some((offset, buffer)) = write_receiver.pop() {
            let operation = Operation::Write {
                file,
                offset,
                buffer,
                durable: true,
            };
            reactor.disk().submit(0, operation);
        }
        reactor.disk().poll(&mut completions);
        for completion in completions.drain(..) {
            completion.result?;
            done.send(0, ()).map_err(|refused| refused.to_string())?;
        }
        reactor.end_turn();
        reactor.wait(None, || !write_receiver.is_empty());
    }
}
