//! A port of this machine that leads to a pod, as `port-forward` of `quorate` and of `kubectl` makes it.
//!
//! Invariant: when it goes out of scope, the command has ended.

#![expect(clippy::unwrap_used, reason = "a story that cannot go on has failed")]

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
    process::{Child, Command, Stdio},
};

use super::{cluster::PATIENCE, wait::until};

/// A command that goes on until it is told to end.
#[derive(Debug)]
pub struct Forwarding {
    child: Child,
    address: String,
}

impl Forwarding {
    /// Starts it, and waits until it says where it listens.
    ///
    /// # Panics
    /// If it says something else.
    #[must_use]
    pub fn by(command: &mut Command) -> Self {
        let child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let mut forwarding = Self { child, address: String::new() };
        let mut first = String::new();
        // The pipe stays open: the command may say more.
        BufReader::new(forwarding.child.stdout.as_mut().unwrap()).read_line(&mut first).unwrap();
        let address = first.trim_end().strip_prefix("Forwarding from ").and_then(|rest| rest.strip_suffix(" -> 8080"));
        match address {
            Some(address) => address.clone_into(&mut forwarding.address),
            None => panic!("{first}{:?}", forwarding.ended()),
        }
        forwarding
    }

    /// What is answered to an HTTP request.
    ///
    /// # Panics
    /// If nothing is.
    #[must_use]
    pub fn fetch(&self) -> String {
        let mut connection = TcpStream::connect(&self.address).unwrap();
        connection.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        let mut page = String::new();
        connection.read_to_string(&mut page).unwrap();
        page
    }

    /// Waits until it ends by itself: its exit code, and its last words.
    ///
    /// # Panics
    /// If it goes on.
    #[must_use]
    pub fn ended(&mut self) -> (Option<i32>, String) {
        let ended =
            until("its end", PATIENCE, || self.child.try_wait().unwrap().ok_or_else(|| "it goes on".to_owned()));
        let mut said = String::new();
        self.child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
        (ended.code(), said)
    }
}

impl Drop for Forwarding {
    fn drop(&mut self) {
        // It may have ended by itself, which the story then has told.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
