//! The send queues for one peer, and the choice of channel for each message.
//!
//! Appends use the msgapp stream and everything else the message stream, so votes and heartbeats never wait behind
//! entries. Without a msgapp stream, appends fall back to the message stream; without that, messages fall back to the
//! pipeline. Each channel has its own bounded queue, and messages that do not fit are dropped.

use super::wire;
use crate::limits::transport::{
    APPEND_BYTES, APPEND_QUEUE_BYTES, MESSAGE_QUEUE_BYTES, PIPELINE_QUEUE_BYTES, PIPELINE_QUEUE_MESSAGES,
    STREAM_QUEUE_MESSAGES,
};
use raft::eraftpb::{Message, MessageType};
use std::collections::VecDeque;

/// A channel over which messages are sent to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerChannelKind {
    /// rafthttp's msgapp stream, which carries only `MsgApp`.
    Append,
    /// rafthttp's message stream, which carries the other raft messages.
    Message,
    /// One HTTP request per message.
    Pipeline,
}

impl PeerChannelKind {
    /// etcd's name for the channel in log lines.
    pub fn name(self) -> &'static str {
        match self {
            PeerChannelKind::Append => "stream MsgApp v2",
            PeerChannelKind::Message => "stream Message",
            PeerChannelKind::Pipeline => "pipeline",
        }
    }
}

/// A queue bounded by message count and bytes.
#[derive(Debug)]
struct BoundedSendQueue {
    messages: VecDeque<(Message, usize)>,
    bytes: usize,
    messages_max: usize,
    bytes_max: usize,
}

impl BoundedSendQueue {
    fn new(messages_max: usize, bytes_max: usize) -> BoundedSendQueue {
        BoundedSendQueue {
            messages: VecDeque::new(),
            bytes: 0,
            messages_max,
            bytes_max,
        }
    }

    /// Queues a message if it fits. One larger than the byte limit is accepted if the queue is empty.
    fn push(&mut self, message: Message) -> bool {
        let length = wire::encoded_length(&message);
        let is_over = self.bytes + length > self.bytes_max && !self.messages.is_empty();
        if is_over || self.messages.len() >= self.messages_max {
            return false;
        }
        self.bytes += length;
        self.messages.push_back((message, length));
        true
    }

    fn pop(&mut self) -> Option<(Message, usize)> {
        let (message, length) = self.messages.pop_front()?;
        self.bytes -= length;
        Some((message, length))
    }
}

/// The send queues for one peer, one each for the msgapp stream, the message stream and the pipeline.
#[derive(Debug)]
pub struct PeerSendQueues {
    queues: [BoundedSendQueue; 3],
    open: [bool; 3],
}

impl Default for PeerSendQueues {
    fn default() -> PeerSendQueues {
        PeerSendQueues {
            queues: [
                BoundedSendQueue::new(STREAM_QUEUE_MESSAGES, APPEND_QUEUE_BYTES),
                BoundedSendQueue::new(STREAM_QUEUE_MESSAGES, MESSAGE_QUEUE_BYTES),
                BoundedSendQueue::new(PIPELINE_QUEUE_MESSAGES, PIPELINE_QUEUE_BYTES),
            ],
            open: [false, false, true],
        }
    }
}

impl PeerSendQueues {
    /// The channel (a stream or the pipeline) that a message of this type would use now.
    pub fn channel(&self, kind: MessageType) -> PeerChannelKind {
        if kind == MessageType::MsgAppend && self.open[PeerChannelKind::Append as usize] {
            PeerChannelKind::Append
        } else if self.open[PeerChannelKind::Message as usize] {
            PeerChannelKind::Message
        } else {
            PeerChannelKind::Pipeline
        }
    }

    /// Queues a message and returns its channel. Returns `None` and drops the message if the queue is full.
    pub fn push(&mut self, message: Message) -> Option<PeerChannelKind> {
        let channel = self.channel(message.msg_type());
        self.queues[channel as usize].push(message).then_some(channel)
    }

    /// The next message queued for a stream or the pipeline, and its encoded length.
    pub fn pop(&mut self, channel: PeerChannelKind) -> Option<(Message, usize)> {
        self.queues[channel as usize].pop()
    }

    pub fn is_empty(&self, channel: PeerChannelKind) -> bool {
        self.queues[channel as usize].messages.is_empty()
    }

    /// Marks a stream as open.
    pub fn open(&mut self, channel: PeerChannelKind) {
        self.open[channel as usize] = true;
    }

    /// Marks a stream as closed and drops its queue. Returns the number of dropped messages.
    pub fn close(&mut self, channel: PeerChannelKind) -> usize {
        self.open[channel as usize] = channel == PeerChannelKind::Pipeline;
        let queue = &mut self.queues[channel as usize];
        queue.bytes = 0;
        std::mem::take(&mut queue.messages).len()
    }
}

/// Splits an append at entry boundaries into an equivalent sequence of appends of about `APPEND_BYTES` each. raft-rs
/// batches everything that it has for a follower into one message.
pub fn split_append(mut message: Message) -> Vec<Message> {
    let is_append = message.msg_type() == MessageType::MsgAppend;
    if !is_append || message.entries.iter().map(wire::entry_length).sum::<usize>() <= APPEND_BYTES {
        return vec![message];
    }
    let (mut parts, mut bytes) = (Vec::new(), 0);
    let entries = std::mem::take(&mut message.entries);
    let mut part = message;
    for entry in entries {
        let length = wire::entry_length(&entry);
        if bytes + length > APPEND_BYTES && !part.entries.is_empty() {
            let last = &part.entries[part.entries.len() - 1];
            let next = Message {
                index: last.index,
                log_term: last.term,
                entries: Vec::new(),
                ..part.clone_head()
            };
            parts.push(std::mem::replace(&mut part, next));
            bytes = 0;
        }
        bytes += length;
        part.entries.push(entry);
    }
    parts.push(part);
    parts
}

/// Clones a message without its entries.
trait CloneWithoutEntries {
    fn clone_head(&self) -> Message;
}

impl CloneWithoutEntries for Message {
    fn clone_head(&self) -> Message {
        Message {
            msg_type: self.msg_type,
            to: self.to,
            from: self.from,
            term: self.term,
            commit: self.commit,
            context: self.context.clone(),
            ..Message::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::eraftpb::Entry;

    fn message(kind: MessageType, bytes: usize) -> Message {
        let mut message = Message {
            to: 2,
            from: 1,
            term: 3,
            log_term: 3,
            index: 7,
            commit: 5,
            ..Message::default()
        };
        message.set_msg_type(kind);
        if bytes > 0 {
            message.entries.push(entry(8, bytes));
        }
        message
    }

    fn entry(index: u64, bytes: usize) -> Entry {
        Entry {
            term: 3,
            index,
            data: vec![0; bytes].into(),
            ..Entry::default()
        }
    }

    #[test]
    fn channel_depends_on_open_streams() {
        use MessageType::{MsgAppend, MsgHeartbeat};
        let mut outbox = PeerSendQueues::default();
        let channels = |outbox: &PeerSendQueues| (outbox.channel(MsgAppend), outbox.channel(MsgHeartbeat));
        assert_eq!(
            channels(&outbox),
            (PeerChannelKind::Pipeline, PeerChannelKind::Pipeline)
        );
        outbox.open(PeerChannelKind::Append);
        assert_eq!(channels(&outbox), (PeerChannelKind::Append, PeerChannelKind::Pipeline));
        outbox.open(PeerChannelKind::Message);
        assert_eq!(channels(&outbox), (PeerChannelKind::Append, PeerChannelKind::Message));
        assert_eq!(outbox.push(message(MsgAppend, 1)), Some(PeerChannelKind::Append));
        assert_eq!(outbox.push(message(MsgHeartbeat, 0)), Some(PeerChannelKind::Message));
        assert_eq!(outbox.close(PeerChannelKind::Append), 1);
        assert_eq!(channels(&outbox), (PeerChannelKind::Message, PeerChannelKind::Message));
        assert!(outbox.is_empty(PeerChannelKind::Append) && !outbox.is_empty(PeerChannelKind::Message));
        outbox.close(PeerChannelKind::Message);
        outbox.close(PeerChannelKind::Pipeline);
        assert_eq!(
            channels(&outbox),
            (PeerChannelKind::Pipeline, PeerChannelKind::Pipeline)
        );
    }

    #[test]
    fn queues_are_bounded_by_messages_and_bytes() {
        let mut outbox = PeerSendQueues::default();
        for _ in 0..PIPELINE_QUEUE_MESSAGES {
            outbox.push(message(MessageType::MsgHeartbeat, 0)).unwrap();
        }
        assert!(outbox.push(message(MessageType::MsgHeartbeat, 0)).is_none());
        assert!(outbox.pop(PeerChannelKind::Pipeline).is_some());
        assert!(outbox.push(message(MessageType::MsgHeartbeat, 0)).is_some());
        outbox.open(PeerChannelKind::Append);
        // A message larger than the byte limit is accepted by an empty queue.
        let long = || message(MessageType::MsgAppend, APPEND_QUEUE_BYTES);
        outbox.push(long()).unwrap();
        assert!(outbox.push(message(MessageType::MsgAppend, 1)).is_none());
        let (_, length) = outbox.pop(PeerChannelKind::Append).unwrap();
        assert!(length > APPEND_QUEUE_BYTES);
        outbox.push(message(MessageType::MsgAppend, 1)).unwrap();
        assert!(outbox.push(long()).is_none());
    }

    #[test]
    fn long_appends_are_split_between_entries() {
        let mut long = message(MessageType::MsgAppend, 0);
        let lengths = [10, 600_000, 600_000, 10, 3_000_000, 10];
        long.entries = lengths
            .iter()
            .zip(8..)
            .map(|(bytes, index)| entry(index, *bytes))
            .collect();
        let all = long.entries.clone();
        let parts = split_append(long.clone());
        let counts: Vec<_> = parts.iter().map(|part| part.entries.len()).collect();
        assert_eq!(counts, [2, 2, 1, 1]);
        let mut end = (7, 3);
        for part in &parts {
            assert_eq!((part.index, part.log_term), end);
            assert_eq!((part.to, part.from, part.term, part.commit), (2, 1, 3, 5));
            end = part.entries.last().map(|last| (last.index, last.term)).unwrap();
        }
        let joined: Vec<_> = parts.into_iter().flat_map(|part| part.entries).collect();
        assert!(joined == all);
        let short = message(MessageType::MsgAppend, 10);
        assert_eq!(split_append(short.clone()), [short]);
        let proposal = message(MessageType::MsgPropose, 3_000_000);
        assert_eq!(split_append(proposal).len(), 1);
    }
}
