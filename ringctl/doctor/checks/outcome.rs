//! What one check has found, and what it could not examine.

use crate::examination::{Examination, Observation};
use crate::probe::{Fact, Unknown};
use crate::report::Condition;

/// The evidence against a member, if there is any.
pub(crate) type Verdict = Fact<Option<String>>;

#[derive(Default)]
pub(crate) struct Outcome {
    pub found: Vec<(Condition, Vec<String>)>,
    pub gaps: Vec<String>,
    /// The gaps that etcd or an older ringd always leaves.
    pub hidden: Vec<String>,
    /// Whether there was nothing to check, so that nothing has passed.
    pub has_no_subject: bool,
    /// Whether a part was left out on purpose. The check has then neither passed nor failed, and a note says why.
    pub is_partial: bool,
    /// What the reader should know, although it needs no action.
    pub notes: Vec<String>,
}

impl Outcome {
    pub(super) fn add(&mut self, condition: Condition, evidence: String) {
        match self.found.iter_mut().find(|(known, _)| *known == condition) {
            Some((_, lines)) => lines.push(evidence),
            None => self.found.push((condition, vec![evidence])),
        }
    }

    pub(super) fn add_gap(&mut self, cause: &Unknown) {
        let gaps = if cause.is_hidden {
            &mut self.hidden
        } else {
            &mut self.gaps
        };
        gaps.push(cause.to_string());
    }

    /// Leaves a part of the check out, without an effect on the exit code.
    pub(super) fn skip_part(&mut self, note: String) {
        self.is_partial = true;
        self.notes.push(note);
    }

    /// Leaves a gap, unless a quorum has confirmed that the members' view of the cluster is current.
    pub(super) fn require_quorum(&mut self, exam: &Examination) {
        let confirms = |seen: &Observation| seen.probe().is_ok_and(|probe| probe.confirmation.is_ok());
        if exam.cluster_probe.has_quorum() != Some(true) {
            self.gaps.push("there is no quorum".to_string());
        } else if !exam.members.iter().any(confirms) {
            self.gaps.push("no member has confirmed a read to the end".to_string());
        }
    }

    /// Tests each member for a condition.
    pub(super) fn each(&mut self, exam: &Examination, condition: Condition, test: impl Fn(&Observation) -> Verdict) {
        for seen in &exam.members {
            match test(seen) {
                Ok(None) => {}
                Ok(Some(evidence)) => self.add(condition, format!("{}: {evidence}", seen.member.name())),
                Err(cause) => self.add_gap(&cause.at(&seen.member.name())),
            }
        }
    }
}
