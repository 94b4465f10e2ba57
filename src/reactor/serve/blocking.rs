//! The threads on which a serve core has calls made that block or compute: one for short calls, one for long ones, one
//! for handshakes, one for what computes longer than these.

use std::cell::{Cell, OnceCell};
use std::io;
use std::sync::mpsc;
use std::thread;

type Call = Box<dyn FnOnce() + Send>;

/// Four threads for each core, each started with its first call; they end with the core, after the calls given to
/// them.
pub(super) struct Pool {
    /// For short calls.
    pub short: Caller,
    /// For calls that may take minutes.
    pub long: Caller,
    /// For handshakes of TLS, which compute for as long as many requests take.
    pub handshakes: Caller,
    /// For hashes of passwords, which compute for a tenth of a second.
    pub heavy: Caller,
}

/// One of them.
pub(super) struct Caller {
    name: String,
    calls: OnceCell<mpsc::Sender<Call>>,
    has_warned: Cell<bool>,
}

impl Pool {
    /// For the core called `core`.
    pub fn new(core: &str) -> Pool {
        Pool {
            short: Caller::new(format!("{core}-blocking")),
            long: Caller::new(format!("{core}-long")),
            handshakes: Caller::new(format!("{core}-tls")),
            heavy: Caller::new(format!("{core}-heavy")),
        }
    }
}

impl Caller {
    fn new(name: String) -> Caller {
        Caller {
            name,
            calls: OnceCell::new(),
            has_warned: Cell::new(false),
        }
    }

    /// Makes a call after those that were given before. At a thread limit the core makes it itself: a stall is better
    /// than the end of the member.
    pub fn call(&self, call: Call) {
        match self.thread() {
            Ok(calls) => assert!(calls.send(call).is_ok(), "{} has ended: a call panicked", self.name),
            Err(error) => {
                if !self.has_warned.replace(true) {
                    tracing::warn!(thread = self.name, %error, "failed to spawn a thread; blocking the serve core");
                }
                call();
            }
        }
    }

    fn thread(&self) -> io::Result<&mpsc::Sender<Call>> {
        if let Some(calls) = self.calls.get() {
            return Ok(calls);
        }
        let (sender, calls) = mpsc::channel::<Call>();
        let thread = thread::Builder::new().name(self.name.clone());
        thread.spawn(move || calls.iter().for_each(|call| call()))?;
        Ok(self.calls.get_or_init(|| sender))
    }
}
