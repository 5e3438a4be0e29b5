//! Validation of volumes on block devices. Nodes pass these values to programs, and use them in paths.

use super::field::Field;
use crate::errors::FieldReason;

const MAX_FS_TYPE_LENGTH: usize = 32;

/// Validates an `fsType`, which becomes part of the name of a program.
pub(super) fn fs_type(field: &Field<'_>) {
    let is_name = |text: &str| {
        text.len() <= MAX_FS_TYPE_LENGTH && text.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit())
    };
    if field.text().is_some_and(|text| !is_name(text)) {
        field.error(FieldReason::Invalid, "must be the name of a file system, such as `ext4` or `xfs`");
    }
}
