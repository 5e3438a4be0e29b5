//! A note that is printed if a signal ends a command whose work continues in the cluster.
//!
//! A signal handler cannot be removed again, so it stays on a thread of its own and ends the process
//! as the signal would have.

use std::{
    io::Write as _,
    process,
    sync::{
        Once,
        atomic::{AtomicBool, Ordering},
    },
    thread,
};

use parking_lot::{Mutex, MutexGuard};

use crate::{
    output::{console, progress},
    terminal,
};

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static NOTE: Mutex<Option<String>> = Mutex::new(None);

/// Allows signal handlers. Commands that run in a test share their process, and never call this.
pub fn enable() {
    IS_ENABLED.store(true, Ordering::Relaxed);
}

/// Prints a note if a signal ends the process before this is dropped.
pub struct InterruptNote(());

impl InterruptNote {
    /// Sets the note, in place of any other.
    pub fn set(text: String) -> Self {
        static HANDLER: Once = Once::new();
        *note() = Some(text);
        if IS_ENABLED.load(Ordering::Relaxed) {
            HANDLER.call_once(|| {
                thread::spawn(exit_on_signal);
            });
        }
        Self(())
    }
}

impl Drop for InterruptNote {
    fn drop(&mut self) {
        *note() = None;
    }
}

fn note() -> MutexGuard<'static, Option<String>> {
    NOTE.lock()
}

fn exit_on_signal() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    // Without a handler, a signal still ends the process, and only the note is missing.
    let Ok(code) = runtime.and_then(|runtime| runtime.block_on(terminal::wait_for_termination_signal())) else {
        return;
    };
    progress::erase();
    if let Some(text) = note().as_deref() {
        // A failure to write to stderr cannot be reported.
        let _ = writeln!(console::stderr(), "\nnote: {text}");
    }
    process::exit(code.into());
}
