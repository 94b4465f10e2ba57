//! Runs the survey that chooses an import's compression dictionaries, over the values of etcd's `key` bucket.

use crate::mvcc::record::KeyValueView;
use ringd_storage::pages::DictionarySurvey;
use std::sync::Mutex;
use std::thread;

/// Makes all passes of `survey`.
pub(super) fn run<E>(
    mut survey: DictionarySurvey,
    mut scan: impl FnMut(&mut dyn FnMut(&[u8])) -> Result<(), E>,
) -> Result<DictionarySurvey, E> {
    loop {
        // An invalid record is reported when it is added.
        scan(&mut |encoded| {
            if let Some(record) = KeyValueView::decode(encoded) {
                survey.observe(record.key, record.value);
            }
        })?;
        if !survey.end_pass() {
            return Ok(survey);
        }
    }
}

/// Like [`run`], in up to `threads` parts. The calling thread also runs those for which no thread can be spawned.
pub(super) fn run_on_threads<E: Send>(
    survey: DictionarySurvey,
    threads: usize,
    scan: &(impl Fn(&mut dyn FnMut(&[u8])) -> Result<(), E> + Sync),
) -> Result<DictionarySurvey, E> {
    let mut parts = survey.split(threads).into_iter();
    let first = parts.next().expect("a survey has a part");
    let others: Vec<_> = parts.map(|part| Mutex::new(Some(part))).collect();
    let run_part = |part: &Mutex<Option<DictionarySurvey>>| {
        let part = part.lock().ok().and_then(|mut part| part.take());
        run(part.expect("each part runs once"), scan)
    };
    thread::scope(|scope| {
        let spawn = |part| {
            let thread = thread::Builder::new().name("import-survey".to_string());
            (part, thread.spawn_scoped(scope, move || run_part(part)))
        };
        let spawned: Vec<_> = others.iter().map(spawn).collect();
        let mut merged = run(first, scan)?;
        for (part, thread) in spawned {
            merged.merge(match thread {
                Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?,
                Err(_) => run_part(part)?,
            });
        }
        Ok(merged)
    })
}
