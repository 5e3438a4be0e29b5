//! The resources of a node that API clients share, and the size of each one's budget.
//!
//! A single tenant gets half of a shared part, so each shared part is twice what one busy client
//! may need.

use quorate_proto::limits::budget::BudgetSize;

const MIB: usize = 1 << 20;

/// Size in bytes from which a request body or a part of a response counts towards a memory budget.
/// The budgets for requests and streams bound the smaller ones.
pub const LARGE_MESSAGE_SIZE: usize = 16 << 10;

/// The number of tenants that can hold their guaranteed share at one time.
const GUARANTEED_TENANTS: usize = 32;

/// A resource that has a budget.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    /// HTTPS connections, from their first authenticated request on.
    Connections,
    /// Requests in flight, other than watches and streams.
    Requests,
    /// Open watches.
    Watches,
    /// Open logs, backups, proxied requests and connections to pods.
    Streams,
    /// Bytes of large request bodies, from before they are read until they have been handled.
    RequestBodies,
    /// Requests that wait for [`Self::RequestBodies`]. Their connections buffer part of the body.
    WaitingBodies,
    /// Large bodies that are being processed, or are next in line for that.
    BodyProcessing,
    /// Bytes of responses that clients have not read.
    UnreadResponses,
    /// Audit events, from the start of their request until they are written.
    AuditEvents,
}

impl Resource {
    /// All resources, in the order of their declaration.
    pub(super) const ALL: [Self; 9] = [
        Self::Connections,
        Self::Requests,
        Self::Watches,
        Self::Streams,
        Self::RequestBodies,
        Self::WaitingBodies,
        Self::BodyProcessing,
        Self::UnreadResponses,
        Self::AuditEvents,
    ];

    pub(super) const fn size(self) -> BudgetSize {
        let guaranteed_clients = GUARANTEED_TENANTS;
        match self {
            // With HTTP/1.1, each watch uses a connection.
            Self::Connections => BudgetSize { shared: 20_480, guaranteed: 128, guaranteed_clients, reserved: 2048 },
            Self::Requests => BudgetSize { shared: 4096, guaranteed: 64, guaranteed_clients, reserved: 2048 },
            Self::Watches => BudgetSize { shared: 40_000, guaranteed: 200, guaranteed_clients, reserved: 4000 },
            Self::Streams => BudgetSize { shared: 8192, guaranteed: 64, guaranteed_clients, reserved: 1024 },
            // The guaranteed share holds the largest body, and the largest object.
            Self::RequestBodies => {
                BudgetSize { shared: 64 * MIB, guaranteed: 2 * MIB, guaranteed_clients, reserved: 16 * MIB }
            }
            Self::UnreadResponses => {
                BudgetSize { shared: 256 * MIB, guaranteed: 2 * MIB, guaranteed_clients, reserved: 16 * MIB }
            }
            Self::WaitingBodies => BudgetSize { shared: 512, guaranteed: 8, guaranteed_clients, reserved: 64 },
            Self::BodyProcessing => BudgetSize { shared: 6, guaranteed: 1, guaranteed_clients, reserved: 2 },
            Self::AuditEvents => BudgetSize { shared: 16_384, guaranteed: 256, guaranteed_clients, reserved: 4096 },
        }
    }

    /// Returns the value of the metrics' `budget` label, which cannot change after a release.
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Connections => "connections",
            Self::Requests => "requests",
            Self::Watches => "watches",
            Self::Streams => "streams",
            Self::RequestBodies => "request_body_bytes",
            Self::WaitingBodies => "waiting_request_bodies",
            Self::BodyProcessing => "processed_request_bodies",
            Self::UnreadResponses => "unread_response_bytes",
            Self::AuditEvents => "audit_events",
        }
    }

    /// Describes the shared part of the budget, such as `40000 watches`.
    pub(super) fn describe(self) -> String {
        let shared = self.size().shared;
        match self {
            Self::Connections => format!("{shared} connections"),
            Self::Requests => format!("{shared} requests in flight"),
            Self::Watches => format!("{shared} watches"),
            Self::Streams => format!("{shared} log, exec and proxy streams"),
            Self::RequestBodies => format!("{} MiB for request bodies", shared / MIB),
            Self::WaitingBodies => format!("{shared} request bodies that wait for memory"),
            Self::BodyProcessing => format!("{shared} large request bodies in progress"),
            Self::UnreadResponses => format!("{} MiB for unread responses", shared / MIB),
            Self::AuditEvents => format!("{shared} audit events that wait for the disk"),
        }
    }

    /// Returns whether clients hold the resource until they choose to release it.
    pub(super) const fn is_long_lived(self) -> bool {
        matches!(self, Self::Connections | Self::Watches | Self::Streams)
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::codec::cap;

    use super::*;

    #[test]
    fn discriminant_is_the_position_in_the_list() {
        for (position, resource) in Resource::ALL.into_iter().enumerate() {
            assert_eq!(resource as usize, position);
        }
    }

    #[test]
    fn reference_lists_every_budget() {
        let page = include_str!("../../../../../docs/reference/limits.md");
        let parse = |cell: &str| match cell.trim().strip_suffix(" MiB") {
            Some(mebibytes) => mebibytes.parse::<usize>().unwrap() * MIB,
            None => cell.trim().replace(',', "").parse().unwrap(),
        };
        for resource in Resource::ALL {
            let row = page.lines().find(|line| line.starts_with(&format!("| `{}` |", resource.label())));
            let listed: Vec<_> = row.unwrap().split('|').skip(3).take(3).map(parse).collect();
            let size = resource.size();
            assert_eq!(listed, [size.shared, size.guaranteed, size.reserved], "{resource:?}");
        }
    }

    #[test]
    fn guaranteed_memory_holds_the_largest_frame() {
        for resource in [Resource::RequestBodies, Resource::UnreadResponses] {
            assert!(resource.size().guaranteed > cap::API, "{resource:?}");
        }
    }
}
