//! The `resourceVersion` of lists and bookmarks.
//!
//! The objects of one transaction share a revision. A client that has read one of their events may
//! lack the others, whereas one that has read a list or a bookmark lacks none. A leading zero tells
//! the two apart. It is used only at such a revision, and leaves the number as it is.

use quorate_proto::kv::txn::Revision;

/// Formats the version of a list or a bookmark, which covers all events of `revision`.
pub(crate) fn format_complete(revision: Revision, is_shared: bool) -> String {
    if is_shared { format!("0{revision}") } else { revision.to_string() }
}

/// Returns whether a client's version shows that it has all events of its revision.
pub(crate) fn is_complete(version: &str) -> bool {
    version.starts_with('0')
}
