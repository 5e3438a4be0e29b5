//! The fields of a log line in the text format.
//!
//! Fields quote tenants' objects and the errors of registries and containers. The default formatter
//! escapes some control characters in the message, but none in the other fields, and no line feeds.

use std::fmt;

use quorate_client::output::escape;
use tracing_subscriber::{
    field::RecordFields,
    fmt::format::{DefaultFields, FormatFields, Writer},
};

/// Formats fields as the default formatter does, but on one line and without control characters.
pub(crate) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::line(&text))
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::util::SubscriberInitExt as _;

    use super::*;

    #[test]
    fn no_field_can_forge_a_line_or_control_the_terminal() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().with_ansi(false).without_time().with_target(false);
        let _guard = log.fmt_fields(EscapedFields).with_writer(file.reopen().unwrap()).finish().set_default();
        let (error, name) = ("\u{1b}[2J\nERROR forged", "a\r\u{202e}");
        tracing::info_span!("sync", %name).in_scope(|| tracing::warn!(%error, "failed to pull {name}"));
        assert_eq!(
            std::fs::read_to_string(file.path()).unwrap().trim(),
            r"WARN sync{name=a\r\u202e}: failed to pull a\r\u202e error=\u001b[2J\nERROR forged"
        );
    }
}
