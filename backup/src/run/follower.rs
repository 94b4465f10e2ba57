//! Streams changes from one member at a time: watches all keys, and polls for what a watch does not show.

use super::backlog::Backlog;
use super::cluster::Member;
use super::continuity::{self, Pace};
use super::failure_log::FailureLog;
use super::journal::{HistoryPoint, Interruption, Journal, check_poll};
use super::metadata::{MetadataTracker, Reading};
use super::reader::{RevisionReader, poll, while_connected};
use super::session::BackupUploadSession;
use crate::format::BackupPosition;
use crate::format::name::Lack;
use crate::limits::{POLL_INTERVAL, RECONNECT_DELAY, STALL_TIMEOUT};
use crate::{Error, Result};
use std::cell::{OnceCell, RefCell};
use std::convert::Infallible;
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

pub(crate) struct Follower<'a> {
    session: &'a BackupUploadSession<'a>,
    /// Empty until this process has first read the cluster's keys for this timeline.
    journal: OnceCell<RefCell<Journal<'a>>>,
}

impl<'a> Follower<'a> {
    pub(super) fn new(session: &'a BackupUploadSession<'a>) -> Follower<'a> {
        Follower {
            session,
            journal: OnceCell::new(),
        }
    }

    /// Backs up the cluster's changes until its history no longer continues the backup, and returns the reason.
    pub(super) async fn run(&self) -> String {
        let context = self.session.context;
        let mut metadata = MetadataTracker::default();
        // The two logs are limited separately, so that connection errors cannot hide a rejected password.
        let (mut rejections, mut failures) = (FailureLog::default(), FailureLog::default());
        loop {
            let Err(interruption) = self.follow_member(&mut metadata).await;
            if self.session.state().link.is_some() {
                (rejections, failures) = Default::default();
            }
            self.disconnect();
            let error = match interruption {
                Interruption::Diverged(reason) => return reason,
                Interruption::Failed(error) => error,
            };
            let log = match error {
                Error::Client(ringd_client::Error::Rejected(_)) => &mut rejections,
                _ => &mut failures,
            };
            if log.is_due() {
                warn!(%error, "failed to follow the cluster; trying the endpoints in turn");
            }
            context.metrics.cluster_up.set(0);
            context.metrics.cluster_errors.add(1);
            context.endpoint.set(context.endpoint.get() + 1);
            sleep(RECONNECT_DELAY).await;
        }
    }

    /// Queues what has been received.
    pub(super) fn disconnect(&self) {
        self.session.update(|state| state.link = None);
        if let Some(journal) = self.journal.get() {
            journal.borrow_mut().disconnect();
        }
    }

    async fn follow_member(&self, metadata: &mut MetadataTracker) -> Result<Infallible, Interruption> {
        let member = self.session.context.connect()?;
        let follow = async {
            self.session
                .context
                .metrics
                .fences
                .poll(&*member, &[], |_| false)
                .await?;
            let journal = self.attach(&*member, metadata).await?;
            tokio::select! {
                biased;
                result = self.poll_repeatedly(journal, &*member, metadata) => result,
                result = self.receive(journal, &*member) => result,
            }
        };
        // Calls reconnect unnoticed, but a stream ends with its connection. So every response comes from the process
        // whose history was checked.
        while_connected(&*member, follow).await?
    }

    /// Starts the timeline at the member's revision, or checks that the member continues it.
    async fn attach(
        &self,
        member: &dyn Member,
        metadata: &mut MetadataTracker,
    ) -> Result<&RefCell<Journal<'a>>, Interruption> {
        let sealed = self.session.state().sealed.clone();
        let (journal, backlog, reading) = match sealed {
            Some(sealed) => self.continue_timeline(member, metadata, sealed.position).await?,
            None => self.start_timeline(member, metadata).await?,
        };
        // This poll follows the reading of the keys, so that a change of users in that time precedes the backlog.
        let before = journal.borrow().end();
        self.record(&mut journal.borrow_mut(), metadata, reading, before);
        backlog.append_to(&mut journal.borrow_mut(), self.session)?;
        Ok(journal)
    }

    /// Records a reading that began when the journal ended at `before`.
    fn record(
        &self,
        journal: &mut Journal<'_>,
        metadata: &mut MetadataTracker,
        reading: Reading,
        before: HistoryPoint,
    ) {
        let poll = metadata.record(journal, reading, &self.session.context.options.recipients);
        journal.set_witnessed(before);
        journal.observe(poll);
    }

    async fn start_timeline(
        &self,
        member: &dyn Member,
        metadata: &MetadataTracker,
    ) -> Result<(&RefCell<Journal<'a>>, Backlog, Reading), Interruption> {
        let session = self.session;
        let first = poll(member, 0).await?;
        let backlog = Backlog::after(first.status.revision, &session.context.options.recipients);
        let position = Journal::first_position(session, &first);
        let read = async {
            let keys = continuity::read_keys(member, &backlog, &[], Pace::Unlimited).await?;
            Ok::<_, Error>((keys, metadata.read(member, &position, true).await?))
        };
        let (keys, last) = backlog.collect_during(member, read).await?;
        check_poll(&position, &last.poll)?;
        info!(
            timeline = session.timeline,
            revision = backlog.revision,
            "starting a timeline"
        );
        let start = || Journal::start(session, position, first, keys).into();
        Ok((self.journal.get_or_init(start), backlog, last))
    }

    async fn continue_timeline(
        &self,
        member: &dyn Member,
        metadata: &MetadataTracker,
        position: BackupPosition,
    ) -> Result<(&RefCell<Journal<'a>>, Backlog, Reading), Interruption> {
        let session = self.session;
        let backlog = Backlog::after(position.revision, &session.context.options.recipients);
        let tail = self.journal.get().and_then(|journal| journal.borrow().tail());
        let check = continuity::check(session, member, metadata, &position, tail, &backlog);
        let checked = backlog.collect_during(member, check).await?;
        let resume = |keys| Journal::resume(session, position, keys).into();
        let journal = match checked.keys {
            Some(keys) => self.journal.get_or_init(|| resume(keys)),
            None => self.journal.get().expect("only a journal has a tail"),
        };
        if checked.has_unknown_users {
            journal.borrow_mut().record_gap(Lack::Users, &checked.reading.poll);
        }
        Ok((journal, backlog, checked.reading))
    }

    /// Keeps a watch of all keys open while the upload queue has space.
    async fn receive(&self, journal: &RefCell<Journal<'a>>, member: &dyn Member) -> Result<Infallible, Interruption> {
        loop {
            if self.session.state().is_queue_full() {
                warn!("the backup upload queue is full; closing the watch until the queue drains");
                self.session.wait_until(|state| state.queue.is_empty()).await;
            }
            let start_revision = journal.borrow().position().revision + 1;
            let mut reader = RevisionReader::open(member, start_revision).await?;
            while !self.session.state().is_queue_full() {
                let was_behind = journal.borrow().is_behind();
                let Ok(next) = timeout(STALL_TIMEOUT, reader.next()).await else {
                    if was_behind && journal.borrow().is_behind() {
                        return Err(Error::Cluster("the watch is stalled".to_string()).into());
                    }
                    continue;
                };
                let (revision, changes) = next?;
                journal.borrow_mut().append(revision, changes)?;
            }
        }
    }

    async fn poll_repeatedly(
        &self,
        journal: &RefCell<Journal<'a>>,
        member: &dyn Member,
        metadata: &mut MetadataTracker,
    ) -> Result<Infallible, Interruption> {
        let (session, context) = (self.session, self.session.context);
        let interval = POLL_INTERVAL.min(context.options.flush_interval);
        let mut next_flush = Instant::now();
        loop {
            // A full queue takes no more segments. The idle watch still shows whether the member is the same.
            session.wait_until(|state| !state.is_queue_full()).await;
            let received = journal.borrow().position().clone();
            let before = journal.borrow().end();
            let is_interrupted = journal.borrow().is_interrupted(Instant::now());
            let reading = metadata.read(member, &received, is_interrupted).await?;
            let poll = reading.poll;
            check_poll(&received, &poll)?;
            self.record(&mut journal.borrow_mut(), metadata, reading, before);
            context.metrics.fences.poll(member, &[], |_| false).await?;
            metadata.poll_leases(journal, member, poll.status.revision).await;
            let is_wanted = (session.state().wanted_sync).take_if(|wanted| journal.borrow().is_synced_at(*wanted));
            if poll.started + interval / 2 >= next_flush || is_wanted.is_some() {
                next_flush = poll.started + context.options.flush_interval;
                journal.borrow_mut().seal();
            }
            if session.state().link.is_none() {
                let (endpoint, revision) = (member.endpoint(), received.revision);
                info!(endpoint, revision, "backing up changes from a member");
                session.open_link();
                context.metrics.cluster_up.set(1);
            }
            tokio::time::sleep_until(poll.started + interval).await;
        }
    }
}
