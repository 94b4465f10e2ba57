//! Active alarms. They are replicated, so that every member rejects the same requests.

use prost::Message;
use ringd_proto::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType, alarm_request::AlarmAction};
use std::collections::{BTreeMap, BTreeSet};

/// The raised alarms, ordered by type and then by member ID.
#[derive(Debug, Default)]
pub struct Alarms {
    raised: BTreeSet<(i32, u64)>,
    changed: BTreeMap<Vec<u8>, bool>,
}

impl Alarms {
    /// Restores a stored alarm at startup.
    pub fn restore(&mut self, alarm: &AlarmMember) {
        self.raised.insert((alarm.alarm, alarm.member_id));
    }

    /// Whether any member has this alarm raised.
    pub fn is_raised(&self, alarm: AlarmType) -> bool {
        self.raised
            .range((alarm as i32, 0)..=(alarm as i32, u64::MAX))
            .next()
            .is_some()
    }

    /// Whether an alarm that stops writes is raised.
    pub(super) fn is_any_raised(&self) -> bool {
        self.is_raised(AlarmType::Nospace) || self.is_raised(AlarmType::Corrupt)
    }

    /// Whether a member has this alarm raised.
    pub fn is_raised_for(&self, alarm: AlarmType, member: u64) -> bool {
        self.raised.contains(&(alarm as i32, member))
    }

    /// Whether a member has any alarm raised.
    pub fn names(&self, member: u64) -> bool {
        self.raised.iter().any(|(_, named)| *named == member)
    }

    /// The alarms of one type, or all alarms for `NONE`.
    pub fn list(&self, alarm: i32) -> Vec<AlarmMember> {
        let wanted = self
            .raised
            .iter()
            .filter(|(kind, _)| alarm == AlarmType::None as i32 || *kind == alarm);
        wanted.map(|(kind, member)| message(*kind, *member)).collect()
    }

    /// Applies a request and returns the alarms for its response, or `None` for an unknown action.
    pub(crate) fn apply(&mut self, request: &AlarmRequest) -> Option<Vec<AlarmMember>> {
        let kind = request.alarm;
        let member = request.member_id;
        let affected = match AlarmAction::try_from(request.action) {
            Ok(AlarmAction::Get) => return Some(self.list(kind)),
            Ok(AlarmAction::Activate) if kind == AlarmType::None as i32 => false,
            Ok(AlarmAction::Activate) => {
                if self.raised.insert((kind, member)) {
                    self.changed.insert(message(kind, member).encode_to_vec(), true);
                }
                true
            }
            Ok(AlarmAction::Deactivate) => {
                let removed = self.raised.remove(&(kind, member));
                if removed {
                    self.changed.insert(message(kind, member).encode_to_vec(), false);
                }
                removed
            }
            Err(_) => return None,
        };
        Some(if affected {
            vec![message(kind, member)]
        } else {
            Vec::new()
        })
    }

    /// Returns the changes since the last call. As in etcd, the key is the encoded alarm and the value is empty; a
    /// value of `None` means that the alarm was deactivated.
    pub(crate) fn take_changes(&mut self) -> impl Iterator<Item = (Vec<u8>, Option<Vec<u8>>)> + use<> {
        let changed = std::mem::take(&mut self.changed);
        changed.into_iter().map(|(key, raised)| (key, raised.then(Vec::new)))
    }
}

fn message(alarm: i32, member_id: u64) -> AlarmMember {
    AlarmMember { member_id, alarm }
}
