//! Lets a test control the background work of a member's process. Only builds with the feature `testing` have this.
//!
//! The test sets `RINGD_TEST_CONTROL`, and makes standard input a socket. A request is a letter and a byte that tags
//! it. The response is `y` or `n`, and the same tag.
//!
//! | letter | request |
//! |---|---|
//! | `f` | Flush the log. The response says whether the outputs have taken all lines. |
//! | `h` | Hold the checkpoints that nobody has requested. |
//! | `r` | Release them. |
//! | `w` | Tell whether any background work is running or due. |
//!
//! With the value `hold`, checkpoints are held from the start.

use crate::log_outputs;
use crossbeam_utils::atomic::AtomicCell;
use ringd_log_core::core::LogCore;
use ringd_reactor::signals;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Sender};
use std::thread;

static ARE_CHECKPOINTS_HELD: AtomicBool = AtomicBool::new(false);
/// Where the log core is to report whether it has background work, before it next sleeps.
static QUESTION: AtomicCell<Option<Box<Sender<bool>>>> = AtomicCell::new(None);

/// Starts the thread that serves the test's requests, if there is a test.
pub(crate) fn start() -> io::Result<()> {
    let Some(mode) = std::env::var_os("RINGD_TEST_CONTROL") else {
        return Ok(());
    };
    ARE_CHECKPOINTS_HELD.store(mode == "hold", Ordering::Release);
    signals::without_termination(|| thread::Builder::new().name("test-control".into()).spawn(serve)).map(drop)
}

fn serve() {
    let mut request = [0; 2];
    while rustix::io::retry_on_intr(|| rustix::io::read(io::stdin(), &mut request)) == Ok(2) {
        let [letter, tag] = request;
        let is_yes = match letter {
            b'f' => {
                log_outputs::flush();
                log_outputs::is_flushed()
            }
            b'h' | b'r' => {
                ARE_CHECKPOINTS_HELD.store(letter == b'h', Ordering::Release);
                true
            }
            b'w' => {
                let (sender, receiver) = mpsc::channel();
                QUESTION.store(Some(Box::new(sender)));
                receiver.recv() == Ok(true)
            }
            _ => false,
        };
        // A test that has gone needs no response.
        let _ = rustix::io::write(io::stdin(), &[if is_yes { b'y' } else { b'n' }, tag]);
    }
}

/// The log core's thread calls this before each loop iteration.
pub(crate) fn begin_iteration(core: &mut LogCore) {
    core.hold_checkpoints(ARE_CHECKPOINTS_HELD.load(Ordering::Acquire));
}

/// It calls this before it sleeps. Until then, one piece of work may have ended before the next has become due.
pub(crate) fn before_sleep(core: &LogCore) {
    if let Some(sender) = QUESTION.take() {
        let _ = sender.send(core.has_background_work());
    }
}
