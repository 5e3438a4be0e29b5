//! A running `port-forward` command of `quorate` or `kubectl`.
//!
//! Invariant: the command is terminated on drop.

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::{Child, Command, Stdio},
};

use super::{cluster::WAIT_TIMEOUT, wait::wait_for};

/// A `port-forward` process and its local address.
#[derive(Debug)]
pub struct PortForward {
    child: Child,
    address: String,
}

impl PortForward {
    /// Starts the command and waits until it prints its listen address.
    ///
    /// # Panics
    /// If it prints anything else.
    #[must_use]
    pub fn spawn(command: &mut Command) -> Self {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut forwarding = Self { child, address: String::new() };
        let mut first = String::new();
        // Keep the pipe open, because the command may print more.
        BufReader::new(forwarding.child.stdout.as_mut().unwrap()).read_line(&mut first).unwrap();
        let address = first.trim_end().strip_prefix("Forwarding from ").and_then(|rest| rest.strip_suffix(" -> 8080"));
        match address {
            Some(address) => address.clone_into(&mut forwarding.address),
            None => panic!("{first}{:?}", forwarding.wait_for_exit()),
        }
        forwarding
    }

    /// Sends an HTTP request through the forwarded port and returns the response.
    ///
    /// # Panics
    /// If the request fails.
    #[must_use]
    pub fn fetch(&self) -> String {
        let mut connection = TcpStream::connect(&self.address).unwrap();
        connection.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        let mut page = String::new();
        connection.read_to_string(&mut page).unwrap();
        page
    }

    /// Waits for the command to exit and returns its exit code and stderr.
    ///
    /// # Panics
    /// If it keeps running.
    #[must_use]
    pub fn wait_for_exit(&mut self) -> (Option<i32>, String) {
        let status = wait_for("port-forward to exit", WAIT_TIMEOUT, || {
            self.child.try_wait().unwrap().ok_or_else(|| "still running".to_owned())
        });
        let mut stderr = String::new();
        self.child.stderr.take().unwrap().read_to_string(&mut stderr).unwrap();
        (status.code(), stderr)
    }
}

impl Drop for PortForward {
    fn drop(&mut self) {
        // The command may have exited already, in which case the test has reported that.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
