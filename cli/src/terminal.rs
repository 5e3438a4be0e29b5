//! What a person types, and the terminal it is typed at.
//!
//! A terminal that belongs to a command elsewhere passes every key on and shows nothing by itself ([`Raw`]).
//!
//! Invariant: the terminal is given back as it was, however we end: by a return, an error, a signal or a panic.

pub(crate) mod blocking_io;
pub(crate) mod remote_io;

use std::{
    fs::File,
    io::{self, IsTerminal as _, Read},
    os::fd::{AsFd as _, OwnedFd},
    panic,
    sync::{Mutex, Once, PoisonError},
};

use bytes::{Bytes, BytesMut};
use quorate_proto::rpc::streaming::{MAX_DATA, TerminalSize};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};
use tokio::{
    signal::unix::{SignalKind, signal},
    sync::mpsc,
};

/// What is typed, or what a pipe brings.
pub(crate) struct Keyboard {
    input: Box<dyn Read + Send>,
    /// The terminal, if it is one.
    terminal: Option<OwnedFd>,
}

impl Keyboard {
    /// The standard input of this process.
    pub(crate) fn of_process() -> io::Result<Self> {
        let stdin = io::stdin();
        // Read past the standard library's buffer, which would hold back what was typed.
        let input = File::from(stdin.as_fd().try_clone_to_owned()?);
        let terminal = stdin.is_terminal().then(|| stdin.as_fd().try_clone_to_owned()).transpose()?;
        Ok(Self { input: Box::new(input), terminal })
    }

    #[cfg(test)]
    pub(crate) fn pipe(text: &'static [u8]) -> Self {
        Self { input: Box::new(text), terminal: None }
    }

    pub(crate) const fn terminal(&self) -> Option<&OwnedFd> {
        self.terminal.as_ref()
    }

    /// What is typed from now on, as it comes; an error is the last.
    pub(crate) fn typed(self) -> mpsc::Receiver<io::Result<Bytes>> {
        let (sender, receiver) = mpsc::channel(1);
        let mut input = self.input;
        // Nothing ends a read of a terminal: the thread ends with the process.
        std::thread::spawn(move || {
            loop {
                let mut bytes = BytesMut::zeroed(MAX_DATA);
                let read = match input.read(&mut bytes) {
                    Ok(0) => return,
                    Ok(read) => Ok(bytes.freeze().split_to(read)),
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                    Err(error) => Err(error),
                };
                let last = read.is_err();
                if sender.blocking_send(read).is_err() || last {
                    return;
                }
            }
        });
        receiver
    }
}

/// The size of a terminal; `None` if it does not know.
pub(crate) fn size(terminal: &OwnedFd) -> Option<TerminalSize> {
    let size = tcgetwinsize(terminal).ok()?;
    (size.ws_col > 0 && size.ws_row > 0).then_some(TerminalSize { columns: size.ws_col, rows: size.ws_row })
}

/// Waits for a signal that asks us to end, and returns the exit code that says so.
pub(crate) async fn told_to_end() -> io::Result<u8> {
    let [mut interrupt, mut terminate, mut hang_up] =
        [signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?, signal(SignalKind::hangup())?];
    // 128 and the signal's number, as a shell tells it.
    Ok(tokio::select! {
        _ = interrupt.recv() => 130,
        _ = terminate.recv() => 143,
        _ = hang_up.recv() => 129,
    })
}

/// The terminal that is to be given back, and how it was.
static TAKEN: Mutex<Option<(OwnedFd, Termios)>> = Mutex::new(None);

/// A terminal whose keys are passed on as they are pressed, until this is dropped.
#[derive(Debug)]
pub(crate) struct Raw(());

impl Raw {
    /// Takes a terminal; there is one at a time.
    pub(crate) fn take(terminal: &OwnedFd) -> io::Result<Self> {
        static HOOK: Once = Once::new();
        HOOK.call_once(|| {
            // A panic may end the process before anything is dropped.
            let report = panic::take_hook();
            panic::set_hook(Box::new(move |panicked| {
                give_back();
                report(panicked);
            }));
        });
        let before = tcgetattr(terminal)?;
        let mut raw = before.clone();
        raw.make_raw();
        *TAKEN.lock().unwrap_or_else(PoisonError::into_inner) = Some((terminal.try_clone()?, before));
        let taken = Self(());
        tcsetattr(terminal, OptionalActions::Now, &raw)?;
        Ok(taken)
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        give_back();
    }
}

fn give_back() {
    if let Some((terminal, before)) = TAKEN.lock().unwrap_or_else(PoisonError::into_inner).take() {
        // It fails only for a terminal that is gone.
        let _ = tcsetattr(&terminal, OptionalActions::Now, &before);
    }
}

#[cfg(test)]
mod tests {
    use rustix::termios::LocalModes;

    use super::*;

    #[test]
    fn a_terminal_is_given_back_as_it_was_also_after_a_panic() {
        // The near end of a new terminal; settings made here are those of its far end.
        let terminal: OwnedFd = File::options().read(true).write(true).open("/dev/ptmx").unwrap().into();
        let waits_for_lines = || tcgetattr(&terminal).unwrap().local_modes.contains(LocalModes::ICANON);
        assert!(waits_for_lines());
        {
            let _raw = Raw::take(&terminal).unwrap();
            assert!(!waits_for_lines());
        }
        assert!(waits_for_lines());
        let raw = Raw::take(&terminal).unwrap();
        std::thread::spawn(|| panic!("on purpose")).join().unwrap_err();
        assert!(waits_for_lines(), "the process might have ended there");
        drop(raw);
        assert!(waits_for_lines());
    }

    #[tokio::test]
    async fn what_a_pipe_brings_is_passed_on_byte_by_byte() {
        let bytes: Vec<u8> = (0..=255).cycle().take(3 * MAX_DATA + 1).collect();
        let mut typed = Keyboard::pipe(bytes.clone().leak()).typed();
        let mut all = Vec::new();
        while let Some(piece) = typed.recv().await {
            all.extend_from_slice(&piece.unwrap());
        }
        assert_eq!(all, bytes);
    }
}
