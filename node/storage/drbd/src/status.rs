//! DRBD's state, and the parser of `/proc/drbd` in version 8.4.
//!
//! Reading that file takes no child process, and does not block on a frozen volume.

use std::collections::BTreeMap;

/// The most bytes of `/proc/drbd` that are parsed: enough for several thousand volumes.
pub const MAX_STATUS_BYTES: usize = 4 << 20;

/// The states of a link during its handshake, and after its loss.
const CHANGING_LINK_STATES: [&str; 7] =
    ["WFReportParams", "Disconnecting", "Timeout", "BrokenPipe", "NetworkFailure", "ProtocolError", "TearDown"];

/// The state of the replication link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Connection {
    /// DRBD does not try to connect.
    #[default]
    StandAlone,
    /// DRBD has no link, and is closing the last one or waiting for the next.
    Connecting,
    /// Writes are replicated, and no resynchronisation runs.
    Connected,
    /// This copy is being sent to the peer.
    SyncSource,
    /// This copy is being overwritten by the peer.
    SyncTarget,
}

impl Connection {
    /// Returns whether there is a link.
    #[must_use]
    pub fn is_established(self) -> bool {
        !matches!(self, Self::StandAlone | Self::Connecting)
    }
}

/// The role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// The device can be opened.
    Primary,
    /// The device cannot be opened. A peer without a link is also reported as this.
    #[default]
    Secondary,
}

/// The state of a copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Disk {
    /// No disk is attached.
    #[default]
    Diskless,
    /// The disk is being attached or detached.
    Changing,
    /// The copy is new or partly resynchronised, and so unusable.
    Inconsistent,
    /// The copy is known to be old.
    Outdated,
    /// The peer's state is not known.
    Unknown,
    /// The copy is usable, but DRBD cannot tell whether the peer has newer data.
    Consistent,
    /// The copy had every write when DRBD last heard from the peer.
    UpToDate,
}

/// The state of one device. The default is that of a device that is not configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The state of the link.
    pub connection: Connection,
    /// Whether DRBD is setting a link up or cleaning up after one, which takes seconds at most.
    pub is_link_changing: bool,
    /// This node's role.
    pub role: Role,
    /// The peer's role.
    pub peer_role: Role,
    /// This node's copy.
    pub disk: Disk,
    /// The peer's copy.
    pub peer_disk: Disk,
    /// Whether I/O is frozen.
    pub is_suspended: bool,
    /// The amount that a resynchronisation has yet to copy.
    pub out_of_sync_kib: u64,
}

impl Default for Status {
    fn default() -> Self {
        Self {
            connection: Connection::StandAlone,
            is_link_changing: false,
            role: Role::Secondary,
            peer_role: Role::Secondary,
            disk: Disk::Diskless,
            peer_disk: Disk::Unknown,
            is_suspended: false,
            out_of_sync_kib: 0,
        }
    }
}

impl Status {
    /// Returns whether both copies are current and receive every write.
    #[must_use]
    pub fn is_in_sync(&self) -> bool {
        self.connection == Connection::Connected && self.disk == Disk::UpToDate && self.peer_disk == Disk::UpToDate
    }
}

/// The reason why DRBD's state is not understood.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StatusError {
    /// The text is longer than [`MAX_STATUS_BYTES`].
    #[error("/proc/drbd is longer than the limit of 4 MiB")]
    TooLong,
    /// The module is not of version 8.4.
    #[error("the kernel module has DRBD {0}, but replicated volumes need DRBD 8.4; load the kernel's own module")]
    UnsupportedVersion(String),
    /// A line is not in the expected format.
    #[error("line {0} of /proc/drbd is not in the format of DRBD 8.4")]
    Malformed(usize),
}

/// Parses `/proc/drbd` into the state of each minor number.
///
/// # Errors
/// If the version is not 8.4, or a device has an unknown state.
pub fn parse(text: &str) -> Result<BTreeMap<u32, Status>, StatusError> {
    if text.len() > MAX_STATUS_BYTES {
        return Err(StatusError::TooLong);
    }
    let header = text.lines().next().and_then(|line| line.strip_prefix("version: "));
    let version = header.and_then(|rest| rest.split_whitespace().next()).ok_or(StatusError::Malformed(1))?;
    if !version.starts_with("8.4.") {
        return Err(StatusError::UnsupportedVersion(version.chars().take(20).collect()));
    }

    let mut devices = BTreeMap::new();
    let mut current = None;
    for (index, line) in text.lines().enumerate() {
        let malformed = || StatusError::Malformed(index + 1);
        if let Some((minor, state)) = line.split_once(": cs:") {
            let minor: u32 = minor.trim().parse().map_err(|_| malformed())?;
            let status = parse_device(state).ok_or_else(malformed)?;
            if devices.insert(minor, status).is_some() {
                return Err(malformed());
            }
            current = Some(minor);
        } else if let Some((_, amount)) = line.split_once(" oos:") {
            let status = current.and_then(|minor| devices.get_mut(&minor)).ok_or_else(malformed)?;
            status.out_of_sync_kib = amount.trim().parse().map_err(|_| malformed())?;
        }
    }
    Ok(devices)
}

/// Parses `Connected ro:Primary/Secondary ds:UpToDate/UpToDate C r-----`.
fn parse_device(text: &str) -> Option<Status> {
    let mut words = text.split_whitespace();
    let connection = words.next()?;
    if connection == "Unconfigured" {
        return Some(Status::default());
    }
    let (role, peer_role) = words.next()?.strip_prefix("ro:")?.split_once('/')?;
    let (disk, peer_disk) = words.next()?.strip_prefix("ds:")?.split_once('/')?;
    // The protocol's letter, which precedes the flags, is blank without a connection.
    let flags = words.last().filter(|flags| flags.len() == 6)?;
    Some(Status {
        connection: parse_connection(connection)?,
        is_link_changing: CHANGING_LINK_STATES.contains(&connection),
        role: parse_role(role)?,
        peer_role: if peer_role == "Unknown" { Role::Secondary } else { parse_role(peer_role)? },
        disk: parse_disk(disk)?,
        peer_disk: parse_disk(peer_disk)?,
        is_suspended: match flags.chars().next()? {
            's' => true,
            'r' => false,
            _ => return None,
        },
        out_of_sync_kib: 0,
    })
}

fn parse_connection(word: &str) -> Option<Connection> {
    Some(match word {
        "StandAlone" => Connection::StandAlone,
        "Unconnected" | "WFConnection" => Connection::Connecting,
        _ if CHANGING_LINK_STATES.contains(&word) => Connection::Connecting,
        "Connected" | "VerifyS" | "VerifyT" => Connection::Connected,
        "StartingSyncS" | "WFBitMapS" | "SyncSource" | "PausedSyncS" | "Ahead" => Connection::SyncSource,
        "StartingSyncT" | "WFBitMapT" | "WFSyncUUID" | "SyncTarget" | "PausedSyncT" | "Behind" => {
            Connection::SyncTarget
        }
        _ => return None,
    })
}

fn parse_role(word: &str) -> Option<Role> {
    match word {
        "Primary" => Some(Role::Primary),
        "Secondary" => Some(Role::Secondary),
        _ => None,
    }
}

fn parse_disk(word: &str) -> Option<Disk> {
    Some(match word {
        "Diskless" => Disk::Diskless,
        "Attaching" | "Failed" | "Negotiating" => Disk::Changing,
        "Inconsistent" => Disk::Inconsistent,
        "Outdated" => Disk::Outdated,
        "DUnknown" => Disk::Unknown,
        "Consistent" => Disk::Consistent,
        "UpToDate" => Disk::UpToDate,
        _ => return None,
    })
}

#[cfg(test)]
mod tests;
