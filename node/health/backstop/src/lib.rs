//! The crash backstop: a process that keeps dying leaves out the work that kills it.
//!
//! Components mark their work with [`quorate_objects::backstop`]. `activity` follows those marks,
//! `evidence` carries the last ones across a crash, and `history` decides at the next start what to
//! leave out: one object, or in safe mode whole components. The daemon and the Ingress proxy each
//! have a backstop of their own.
//!
//! Invariant: the store, the API server and the mesh never wait, so an administrator can always
//! delete an object.

mod activity;
mod backstop;
mod evidence;
mod history;
mod injection;
mod site;

pub use self::backstop::{CleanExit, DIRECTORY, Guarded, has_notices, install, is_paused, resumed, retry_is_due};
pub use self::evidence::was_oom_killed;
