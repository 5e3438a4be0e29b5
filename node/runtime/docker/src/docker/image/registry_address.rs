//! The part of the address policy that can be applied before the engine connects (pure).
//!
//! The engine resolves names, and follows token realms and redirects, by itself. A lookup here would
//! not bind it, so only an address in the image's name is checked.

use quorate_proto::{
    address_scope::{LoopbackAccess, check_destination},
    rpc::image::ImageName,
};
use quorate_runtime::RuntimeError;
use url::{Host, Url};

/// Checks the registry of an image. An invalid name is left to the engine.
pub(super) fn check(reference: &str) -> Result<(), RuntimeError> {
    let Ok(name) = reference.parse::<ImageName>() else { return Ok(()) };
    // This parser knows the same short and numeric spellings of an address as the C library.
    let Ok(url) = Url::parse(&format!("https://{}", name.registry())) else { return Ok(()) };
    let address = match url.host() {
        Some(Host::Ipv4(address)) => address.into(),
        Some(Host::Ipv6(address)) => address.into(),
        Some(Host::Domain(_)) | None => return Ok(()),
    };
    check_destination(address, LoopbackAccess::ForRegistries)
        .map_err(|denial| RuntimeError::Rejected(format!("refused to connect: {denial}; use another registry")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registry_on_the_link_is_refused() {
        for registry in ["169.254.169.254", "2852039166:80", "[fe80::1]:5000", "[::ffff:169.254.0.1]"] {
            assert!(check(&format!("{registry}/web:1")).is_err(), "{registry}");
        }
        for registry in ["127.0.0.1:5000", "localhost", "192.0.2.1", "registry.example", "shop"] {
            assert_eq!(check(&format!("{registry}/web:1")), Ok(()), "{registry}");
        }
    }
}
