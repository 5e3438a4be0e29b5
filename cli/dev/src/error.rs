//! The error of a failed file operation.

use std::{io, path::Path};

use quorate_proto::error::{ApiError, Reason};

pub(crate) fn file_error(what: &str, path: &Path, error: &io::Error) -> ApiError {
    ApiError::new(Reason::Internal, what, format!("{}: {error}", path.display()))
}
