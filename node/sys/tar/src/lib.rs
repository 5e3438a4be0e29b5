//! Tar archives: one [`Reader`] for untrusted input, one [`Writer`], and one extractor.
//!
//! [`extract`] creates the file that an entry describes. Where it goes depends on the destination:
//! [`layer`] has the rules of overlayfs, and [`container`] those of a root that changes meanwhile.
//! [`pack`] archives a directory tree. [`attributes`] and [`acl`] have what only the archives of volumes
//! keep. Everything here blocks on I/O.
//!
//! The `tar` crate reads long names and extended headers into memory without a limit, and extracts by path, which a
//! container can redirect meanwhile.
//!
//! Invariant: reading takes bounded memory, and only a finished archive has an end marker.
//!
//! The client on macOS reads, writes and packs archives. Extraction needs Linux's `O_PATH` and `openat2`.

#![cfg_attr(not(target_os = "linux"), allow(dead_code, unused_imports, reason = "only extraction uses them"))]

pub mod acl;
pub mod attributes;
pub mod compression;
#[cfg(target_os = "linux")]
pub mod container;
mod entry;
mod error;
#[cfg(target_os = "linux")]
pub mod extract;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod handle;
#[cfg(target_os = "linux")]
pub mod layer;
mod metadata;
pub mod pack;
#[cfg(target_os = "linux")]
mod path;
mod reader;
pub mod root;
mod writer;

#[cfg(target_os = "linux")]
pub use self::handle::handle_path;
pub use self::{
    entry::{Entry, Kind, as_path},
    error::{EntryError, FormatError, UnpackError},
    metadata::{Attribute, Metadata},
    reader::{BLOCK_BYTES, Dialect, Reader, is_first_block},
    writer::{WriteError, Writer},
};
