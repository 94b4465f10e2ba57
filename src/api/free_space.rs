//! Measures the volumes' free space for the log core, which must not wait for a file system itself.

use crate::core::CoreHandle;
use ringd_log_core::mailbox::messages::Request;
use ringd_reactor::serve;
use std::rc::Rc;

/// Takes one measurement at a time, because a disk may hang.
#[derive(Default)]
pub(crate) struct FreeSpaceMeter {
    /// The measurement in flight holds a reference.
    in_flight: Rc<()>,
}

impl FreeSpaceMeter {
    /// Begins a measurement, unless the last has not ended.
    pub(crate) fn measure(&self, core: &CoreHandle) {
        if Rc::strong_count(&self.in_flight) > 1 {
            return;
        }
        let core = core.clone();
        let in_flight = self.in_flight.clone();
        serve::spawn(async move {
            let files = core.settings(|settings| settings.diagnostics.files.clone());
            let write_bytes = serve::run_long(move || files.free_write_bytes()).await;
            core.post(Request::FreeSpace { write_bytes });
            drop(in_flight);
        });
    }
}
