//! Internal kinds of the `quorate.dev` group. They are stored like other objects but not served by
//! the API.

use super::{AGE, Access, Kind, NAME};

const fn internal(kind: &'static str, plural: &'static str, singular: &'static str) -> Kind {
    Kind {
        group: "quorate.dev",
        version: "v1",
        kind,
        plural,
        singular,
        short: &[],
        namespaced: false,
        access: Access::Internal,
        columns: &[NAME, AGE],
    }
}

/// The cluster itself, one object named `cluster`: ranges, zone, the CA's certificates and its sealed key.
pub const CLUSTERS: Kind = internal("Cluster", "clusters", "cluster");

/// Join tokens: a sealed verifier, the remaining uses and the expiry time.
pub const JOINTOKENS: Kind = internal("JoinToken", "jointokens", "jointoken");

/// Address allocations: one object per Service IP and per node pod CIDR. They are created with a
/// compare, so none is allocated twice.
pub const ADDRESSES: Kind = internal("Address", "addresses", "address");

/// Returns the [`ADDRESSES`] name of a node's pod CIDR, such as `10.214.1.0-24` for
/// `10.214.1.0/24`.
#[must_use]
pub fn range_name(range: &str) -> String {
    range.replace('/', "-")
}

/// Images loaded by users. Each maps a name to an image ID, so that all nodes resolve the name
/// identically.
pub const IMAGES: Kind = internal("Image", "images", "image");
