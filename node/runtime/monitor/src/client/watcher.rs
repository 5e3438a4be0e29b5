//! A blocking subscription to a pod's exits, with which tests check the monitor's events.

use std::os::fd::{AsFd, BorrowedFd};

use super::Monitor;
use crate::{
    connection::Connection,
    error::MonitorError,
    protocol::{Reply, Request},
    record::Exit,
};

impl Monitor {
    /// Subscribes to later exits. Read the records after this call to learn of earlier ones.
    pub(crate) fn watch(&self) -> Result<Watcher, MonitorError> {
        let connection = self.call(&Request::Watch)?;
        connection.set_timeout(None)?;
        Ok(Watcher { connection })
    }
}

/// The durable exit of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExitEvent {
    /// The container's ID.
    pub(crate) id: String,
    /// How it ended.
    pub(crate) exit: Exit,
}

/// A subscription to a pod's exits. Its descriptor is readable when an event is pending.
#[derive(Debug)]
pub(crate) struct Watcher {
    connection: Connection,
}

impl Watcher {
    /// Waits for the next exit. Fails with [`MonitorError::NotRunning`] when the monitor ends.
    pub(crate) fn next_exit(&mut self) -> Result<ExitEvent, MonitorError> {
        match self.connection.receive()? {
            Reply::Exited { id, exit } => Ok(ExitEvent { id, exit }),
            _ => Err(MonitorError::UnexpectedReply),
        }
    }
}

impl AsFd for Watcher {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.connection.socket.as_fd()
    }
}
