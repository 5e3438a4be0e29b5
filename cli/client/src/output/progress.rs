//! Progress bars for long operations.
//!
//! A bar is drawn on stderr, and only if that is a terminal, so redirected output never changes.
//! It is erased when the operation ends. The terminal is a process-wide resource, so this module
//! tracks the visible bar in order to print other output above it.

use std::{
    fmt,
    io::{self, IsTerminal as _, Write},
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use indicatif::{ProgressBar, ProgressStyle, WeakProgressBar};
use parking_lot::{Mutex, MutexGuard};

use super::escape;

/// Interval between redraws while the position does not change.
const TICK_INTERVAL: Duration = Duration::from_millis(120);

static IS_ENABLED: AtomicBool = AtomicBool::new(false);
static VISIBLE_BAR: Mutex<Option<WeakProgressBar>> = Mutex::new(None);

/// Enables progress bars if stderr is a terminal. Commands that run in a test never call this.
pub fn enable_on_terminal() {
    IS_ENABLED.store(io::stderr().is_terminal(), Ordering::Relaxed);
}

/// Disables progress bars, also on a terminal.
pub fn disable() {
    IS_ENABLED.store(false, Ordering::Relaxed);
}

fn visible_bar() -> MutexGuard<'static, Option<WeakProgressBar>> {
    VISIBLE_BAR.lock()
}

/// Erases the visible bar, before the process exits without unwinding.
pub(crate) fn erase() {
    let bar = visible_bar().as_ref().and_then(WeakProgressBar::upgrade);
    if let Some(bar) = bar {
        bar.finish_and_clear();
    }
}

/// The progress of one operation. Dropping it erases the bar.
pub struct Progress(ProgressBar);

impl Progress {
    /// Starts a bar that counts bytes. Without a total, it shows the amount and the rate.
    pub fn bytes(label: &str, total: Option<u64>) -> Self {
        let template = match total {
            Some(_) => "{prefix} [{bar:24}] {bytes}/{total_bytes} {bytes_per_sec} {wide_msg}",
            None => "{spinner} {prefix} {bytes} {bytes_per_sec} {wide_msg}",
        };
        Self::start(label, template, total)
    }

    /// Starts a bar that counts items, such as pods or nodes.
    pub fn items(label: &str, total: usize) -> Self {
        Self::start(label, "{prefix} [{bar:24}] {pos}/{len} {elapsed} {wide_msg}", Some(total as u64))
    }

    /// Starts a spinner for an operation of unknown size.
    pub fn spinner(label: &str) -> Self {
        Self::start(label, "{spinner} {prefix} {elapsed} {wide_msg}", None)
    }

    fn start(label: &str, template: &str, total: Option<u64>) -> Self {
        if !IS_ENABLED.load(Ordering::Relaxed) {
            return Self(ProgressBar::hidden());
        }
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_spinner());
        let bar = total.map_or_else(ProgressBar::no_length, ProgressBar::new);
        let bar = bar.with_style(style.progress_chars("=> ").tick_chars("-\\|/ "));
        bar.set_prefix(escape::cell(label).into_owned());
        bar.enable_steady_tick(TICK_INTERVAL);
        *visible_bar() = Some(bar.downgrade());
        Self(bar)
    }

    /// Returns whether the bar is drawn. Otherwise the caller may print progress as lines.
    pub fn is_visible(&self) -> bool {
        !self.0.is_hidden()
    }

    /// Adds to the completed amount.
    pub fn advance(&self, amount: u64) {
        self.0.inc(amount);
    }

    /// Sets the number of items that remain. The total grows if more remain than were counted.
    pub fn set_remaining(&self, remaining: usize) {
        let total = self.0.length().unwrap_or_default().max(remaining as u64);
        self.0.set_length(total);
        self.0.set_position(total - remaining as u64);
    }

    /// Sets the text after the bar.
    pub fn set_message(&self, message: &str) {
        self.0.set_message(escape::cell(message).into_owned());
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}

/// An output stream whose formatted lines appear above the progress bar.
pub(super) struct AboveProgress<Stream>(pub(super) Stream);

impl<Stream: Write> Write for AboveProgress<Stream> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }

    fn write_fmt(&mut self, arguments: fmt::Arguments<'_>) -> io::Result<()> {
        let bar = visible_bar().as_ref().and_then(WeakProgressBar::upgrade);
        match bar {
            Some(bar) => bar.suspend(|| self.0.write_fmt(arguments)),
            None => self.0.write_fmt(arguments),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn total_follows_the_largest_remainder() {
        let progress = Progress::items("Draining", 0);
        let seen = [3, 1, 4, 0].map(|remaining| {
            progress.set_remaining(remaining);
            (progress.0.position(), progress.0.length().unwrap())
        });
        assert_eq!(seen, [(0, 3), (2, 3), (0, 4), (4, 4)]);
        assert!(!progress.is_visible(), "bars are drawn only after `enable_on_terminal`");
    }
}
