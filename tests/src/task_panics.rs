//! Propagation of panics from the tasks of a simulation to its caller.
//!
//! Tokio catches a task's panic, so a failed assertion in openraft would only end that task. Its
//! `UnhandledPanic::ShutdownRuntime` option is no remedy: it aborts the process if another task
//! panics while it is being dropped. A panic hook therefore records panics per thread.

use std::{
    cell::RefCell,
    future::poll_fn,
    panic::{self, PanicHookInfo},
    pin::pin,
    sync::Once,
};

use tokio::runtime::Runtime;

use crate::seeds::panic_message;

thread_local! {
    /// The first panic on this thread since [`block_on`] started. Later ones are its consequences.
    static FIRST_PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `future` on a single-threaded runtime.
///
/// # Panics
/// If any task of the runtime panics meanwhile.
pub(crate) fn block_on<F: Future>(runtime: &Runtime, future: F) -> F::Output {
    install_hook();
    // The thread may have run another seed before.
    FIRST_PANIC.set(None);
    let mut future = pin!(future);
    let output = runtime.block_on(poll_fn(|context| {
        // Otherwise the future would fail later, with a timeout that hides the cause.
        assert_no_panic();
        future.as_mut().poll(context)
    }));
    assert_no_panic();
    output
}

fn assert_no_panic() {
    if let Some(message) = FIRST_PANIC.take() {
        panic!("a task panicked: {message}");
    }
}

fn install_hook() {
    static INSTALLED: Once = Once::new();
    INSTALLED.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            record(info);
            print(info);
        }));
    });
}

fn record(info: &PanicHookInfo<'_>) {
    FIRST_PANIC.with_borrow_mut(|first| {
        first.get_or_insert_with(|| panic_message(info.payload()));
    });
}

#[cfg(test)]
mod tests {
    use std::{future::pending, time::Duration};

    use tokio::{runtime::Builder, time::sleep};
    use tokio_util::task::TaskTracker;

    use super::*;

    struct PanicsOnDrop;

    impl Drop for PanicsOnDrop {
        fn drop(&mut self) {
            panic!("consequence");
        }
    }

    fn runtime() -> Runtime {
        Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
    }

    #[test]
    fn first_panic_fails_the_run_and_not_the_next_one() {
        let failure = panic::catch_unwind(|| {
            block_on(&runtime(), async {
                let tasks = TaskTracker::new();
                tasks.spawn(async {
                    let _guard = PanicsOnDrop;
                    pending::<()>().await;
                });
                tasks.spawn(async { panic!("cause") });
                sleep(Duration::from_secs(1)).await;
            });
        });
        assert_eq!(panic_message(&*failure.unwrap_err()), "a task panicked: cause");
        assert_eq!(block_on(&runtime(), async { 7 }), 7);
    }
}
