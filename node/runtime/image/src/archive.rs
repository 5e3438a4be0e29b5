//! Image archives in the format of `docker save`, which is also how nodes send images to each other.

mod contents;
mod entries;
mod error;
#[cfg(target_os = "linux")]
mod export;
mod filter;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
#[cfg(target_os = "linux")]
mod import;
mod listing;
mod strip;
#[cfg(test)]
mod tests;

pub use self::{
    error::ArchiveError,
    filter::LayerFilter,
    strip::{ArchivedImage, strip_tags, strip_tags_with},
};
#[cfg(target_os = "linux")]
pub use self::{
    export::{ExportOptions, export},
    import::{ImportedImage, import},
};
