//! The image store of the native runtime: blobs, unpacked layers, names, and archives.
//! Everything here blocks on I/O.

#![cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "the client only filters archives"))]

pub mod archive;
pub mod config;
pub mod digest;
pub mod document;
pub mod go_json;
pub mod manifest;
pub mod platform;
pub mod registry_pattern;
#[cfg(target_os = "linux")]
pub mod store;
#[cfg(test)]
mod test_images;
