//! Polling for a state of the kernel or of a monitor that has no event.

use std::time::Duration;

use crate::runtime::RuntimeError;

/// How long killed processes may take to exit, and running ones to freeze.
const TIMEOUT: Duration = Duration::from_secs(15);
/// The interval doubles, because most conditions hold within a millisecond or two.
const FIRST_INTERVAL: Duration = Duration::from_micros(500);
const MAX_INTERVAL: Duration = Duration::from_millis(50);

/// Blocks until `condition` holds. `what` names the operation in a timeout.
#[expect(clippy::disallowed_methods, reason = "polls a condition with a deadline; cgroup v1 has no events")]
pub(crate) fn wait_until(
    what: &str,
    mut condition: impl FnMut() -> Result<bool, RuntimeError>,
) -> Result<(), RuntimeError> {
    let (mut waited, mut interval) = (Duration::ZERO, FIRST_INTERVAL);
    while !condition()? {
        if waited >= TIMEOUT {
            return Err(RuntimeError::Timeout { what: what.to_owned(), seconds: TIMEOUT.as_secs() });
        }
        std::thread::sleep(interval);
        waited += interval;
        interval = MAX_INTERVAL.min(interval * 2);
    }
    Ok(())
}
