//! The user's web browser.

use std::{env, io, process::Stdio};

use quorate_process::Program;

/// Starts the desktop's browser. Without a desktop, `xdg-open` would start a text browser, which
/// cannot run the pages.
pub(crate) fn open_browser(link: &str) -> io::Result<()> {
    let is_macos = cfg!(target_os = "macos");
    if !is_macos && ["DISPLAY", "WAYLAND_DISPLAY", "BROWSER"].iter().all(|name| env::var_os(name).is_none()) {
        return Err(io::Error::other("there is no desktop; forward the port with `ssh -L`, then open the link"));
    }
    let browser = Program::new(if is_macos { "open" } else { "xdg-open" }).arg(link).foreground();
    browser.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn_detached().map(drop)
}
