//! `quorate compose top`, `stats`, `images` and `volumes`, which only read the state of a project.

mod images;
mod processes;
mod stats;
mod volumes;

pub(crate) use self::{images::run as images, processes::run as top, stats::run as stats, volumes::run as volumes};

/// The number of characters of an ID that Docker's tables show.
const SHORT_ID_CHARS: usize = 12;

/// Returns an ID without its runtime, repository or algorithm.
fn bare_id(id: &str) -> &str {
    id.rsplit([':', '/']).next().unwrap_or(id)
}

fn short_id(id: &str) -> String {
    bare_id(id).chars().take(SHORT_ID_CHARS).collect()
}

/// Formats a number of bytes as one word, so that scripts can split a row as they split Docker's.
fn size(bytes: u64) -> String {
    quorate_commands::volume::format::size(bytes).replace(' ', "")
}
