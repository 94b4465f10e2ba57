//! Verifies both meta pages and their free lists. A failure counts only if no checkpoint has run since the reads began.

use super::{PageScrubStep, UnpinnedCommit};
use crate::limits::pages::PAGE_BYTES;
use crate::limits::{SCRUB_FAILED_READS, SCRUB_META_ATTEMPTS};
use crate::pages::meta::{self, MetaPageDefect, MetaPageState};
use crate::pages::page::{FIRST_DATA_PAGE, PageAddress};
use crate::pages::page_bytes::VerifiedPageBytes;

#[derive(Default)]
pub(crate) struct MetadataScrubber {
    attempt: Option<Attempt>,
    attempts: u32,
    failures: u32,
}

/// Why the meta page in `slot` fails the scrub.
#[derive(Debug, thiserror::Error)]
enum CorruptMetaPage {
    #[error("meta page {slot} is corrupt: {}", MetaPageDefect::BeyondFile)]
    BeyondFile { slot: usize },
    #[error("meta page {slot} is corrupt: sector {sector}: {reason}")]
    Sector {
        slot: usize,
        sector: usize,
        reason: MetaPageDefect,
    },
    #[error("meta page {slot} is corrupt: it does not hold commit {expected}, which was written to it")]
    OtherCommit { slot: usize, expected: u64 },
}

/// One attempt to read both meta pages and their free lists.
struct Attempt {
    commit: UnpinnedCommit,
    /// The free lists that are left; `None` until the meta pages are read.
    free_lists: Option<Vec<PageAddress>>,
    problem: Option<String>,
}

impl MetadataScrubber {
    pub(super) fn step(&mut self, commit: &UnpinnedCommit) -> PageScrubStep {
        let read = |offset: u64, length: usize| PageScrubStep::Read(Vec::from([offset..offset + length as u64; 1]));
        if let Some(attempt) = &mut self.attempt {
            let Some(problem) = attempt.problem.take() else {
                let next = attempt.free_lists.iter().flatten().last();
                return next.map_or(PageScrubStep::Done, |list| read(list.offset(), list.length()));
            };
            self.failures += u32::from(commit.generation == attempt.commit.generation && !commit.is_changing);
            if self.failures == SCRUB_FAILED_READS {
                return PageScrubStep::CorruptMetadata(problem);
            }
        }
        self.attempts += 1;
        if self.attempts > SCRUB_META_ATTEMPTS {
            return PageScrubStep::Done;
        }
        self.attempt = Some(Attempt {
            commit: commit.clone(),
            free_lists: None,
            problem: None,
        });
        read(0, FIRST_DATA_PAGE as usize * PAGE_BYTES)
    }

    pub(super) fn completed(&mut self, result: Result<&[u8], &str>) {
        let attempt = self.attempt.as_mut().expect("a read was requested");
        attempt.problem = match (attempt.free_lists.as_mut().and_then(Vec::pop), result) {
            (Some(list), Ok(bytes)) => {
                (VerifiedPageBytes::verified(&list, bytes).err()).map(|corrupt| format!("a free list in {corrupt}"))
            }
            (Some(list), Err(error)) => Some(format!("a free list in {}", list.corrupt(error))),
            (None, Ok(bytes)) => attempt.check_meta_pages(bytes).err().map(|corrupt| corrupt.to_string()),
            (None, Err(error)) => Some(format!("the meta pages are unreadable: {error}")),
        };
    }
}

impl Attempt {
    fn check_meta_pages(&mut self, bytes: &[u8]) -> Result<(), CorruptMetaPage> {
        let commit = &self.commit;
        let free_lists = self.free_lists.insert(Vec::new());
        for slot in 0..FIRST_DATA_PAGE as usize {
            let Some(page) = bytes.get(slot * PAGE_BYTES..(slot + 1) * PAGE_BYTES) else {
                return Err(CorruptMetaPage::BeyondFile { slot });
            };
            let is_newest = slot == commit.meta_slot;
            let expected = if is_newest {
                commit.generation
            } else {
                commit.older_generation
            };
            match meta::inspect(page) {
                MetaPageState::Corrupt { sector, reason, .. } => {
                    return Err(CorruptMetaPage::Sector { slot, sector, reason });
                }
                // Startup found this meta page unwritten or torn, and no commit has replaced it yet.
                _ if expected == 0 => {}
                MetaPageState::Valid(meta) if meta.generation == expected => {
                    free_lists.extend(meta.free_list.map(|(extent, _)| extent.address()));
                }
                _ => return Err(CorruptMetaPage::OtherCommit { slot, expected }),
            }
        }
        Ok(())
    }
}
