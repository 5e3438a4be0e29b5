//! Tar archives: one [`Reader`] for untrusted input, one [`Writer`], and one extractor.
//!
//! [`extract`] creates the file that an entry describes. Where it goes depends on the destination:
//! [`layer`] has the rules of overlayfs, and [`container`] those of a root that changes meanwhile.
//! [`pack`] archives a directory tree. [`attributes`] and [`acl`] have what only the archives of volumes
//! keep. Everything here blocks on I/O.
//!
//! Invariant: reading takes bounded memory, and only a finished archive has an end marker.

pub mod acl;
pub mod attributes;
pub mod compression;
pub mod container;
mod entry;
mod error;
pub mod extract;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod handle;
pub mod layer;
mod metadata;
pub mod pack;
mod path;
mod reader;
pub mod root;
mod writer;

pub use self::{
    entry::{Entry, Kind, as_path},
    error::{EntryError, FormatError, UnpackError},
    handle::handle_path,
    metadata::{Attribute, Metadata},
    reader::{BLOCK_BYTES, Dialect, Reader, is_first_block},
    writer::{WriteError, Writer},
};
