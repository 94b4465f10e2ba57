//! The deadline by which a request handler wants its next `turn_end`.

use super::*;
use crate::reactor::serve::Notify;
use std::rc::Rc;

/// A request handler that sets one short deadline after another.
struct RepeatedDeadline {
    deadline: Duration,
    remaining: u32,
    done: Rc<Notify>,
}

impl RequestHandler for RepeatedDeadline {
    type Head = ();
    fn head(&mut self, _: &Request<'_>, _: &ClientInfo) {}
    fn started(&mut self, _: &mut Net, _: Call, (): (), _: Option<Duration>) -> u64 {
        0
    }
    fn message(&mut self, _: &mut Net, _: Call, _: u64, _: Bytes, _: bool) {}
    fn half_closed(&mut self, _: &mut Net, _: Call, _: u64) {}
    fn cancelled(&mut self, _: &mut Net, _: Call, _: u64) {}
    fn writable(&mut self, _: &mut Net, _: Call, _: u64) {}
    fn turn_end(&mut self, net: &mut Net) {
        if self.remaining == 0 {
            self.done.notify();
        } else if net.now() >= self.deadline {
            self.remaining -= 1;
            self.deadline = net.now() + Duration::from_micros(200);
        }
    }
    fn deadline(&self) -> Option<Duration> {
        Some(self.deadline)
    }
    fn shutting_down(&mut self, _: &mut Net) {}
}

#[test]
fn turn_end_runs_at_the_deadline_without_any_traffic() {
    let core = ServeCore::start(ReactorThreadOptions::default(), || async {
        let done = Rc::new(Notify::new());
        let handler = RepeatedDeadline {
            deadline: Duration::ZERO,
            // The periodic connection timer alone would take twice the timeout.
            remaining: 2 * TIMEOUT.div_duration_f64(crate::limits::NET_TICK) as u32,
            done: done.clone(),
        };
        let _connections = Connections::new(handler, options());
        done.notified().await;
    });
    assert!(core.unwrap().join(TIMEOUT));
}
