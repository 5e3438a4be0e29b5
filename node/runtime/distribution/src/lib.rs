//! Image service for users and peers.
//!
//! Any node accepts an uploaded archive and imports it into its container runtime. The mapping from
//! names to image IDs is then committed to the store, and other nodes fetch the images from each
//! other by ID. This needs neither a registry nor a second copy of the archive.
//!
//! Invariant: a request is forwarded at most once, and a long-running request reports progress
//! every second.

mod catalog;
mod peers;
mod protocol;
mod service;
mod upload;

pub use self::service::{ImageService, ImageServiceDeps};
