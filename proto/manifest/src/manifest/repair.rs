//! Repair of syntax that YAML 1.2 forbids but Go's parser, and therefore `kubectl`, accepts.
//!
//! The parser reports a typed error with a position. If Go tolerates that construct, the text is
//! rewritten there into its valid equivalent and parsed again.
//!
//! Invariant: a repair changes no value and adds or removes no line.

use serde_saphyr::granit_parser::{ErrorKind, Options, Parser, ScanError};

/// Number of spaces that one repair adds to a line whose indentation has no meaning.
const INDENT: usize = 64;

/// Repairs `text`, whose first syntax error is `error`. Each repair subtracts the length of the
/// text from `budget`, which bounds the quadratic cost of parsing it again.
pub(super) fn repair(text: &str, mut error: ScanError, budget: &mut usize) -> Result<String, ScanError> {
    let mut text = text.to_owned();
    loop {
        *budget = budget.saturating_sub(text.len());
        if *budget == 0 || rewrite(&mut text, &error).is_none() {
            return Err(error);
        }
        match first_error(&text) {
            Some(next) => error = next,
            None => return Ok(text),
        }
    }
}

/// Returns the first under-indented line of a quoted scalar, which often follows a missing quote.
pub(super) fn dedented_line(text: &str) -> Option<usize> {
    let mut options = Options::default();
    options.strict_indentation = true;
    let error = Parser::new_from_str_with_options(text, options).find_map(Result::err)?;
    (*error.kind() == ErrorKind::InvalidQuotedScalarIndent).then(|| error.marker().line())
}

fn first_error(text: &str) -> Option<ScanError> {
    Parser::new_from_str(text).find_map(Result::err)
}

/// Rewrites the construct at the error. Returns `None` if Go rejects it too.
fn rewrite(text: &mut String, error: &ScanError) -> Option<()> {
    let offset = error.marker().byte_offset()?;
    let (before, rest) = text.split_at_checked(offset)?;
    let line_start = before.rfind(['\n', '\r']).map_or(0, |index| index + 1);
    let (range, replacement) = match error.kind() {
        // `a: "b"# comment`
        ErrorKind::CommentNotSeparated => (offset..offset, " ".to_owned()),
        // A continuation line of a quoted scalar may have any indentation.
        ErrorKind::TabInIndentation => (line_start..line_start, " ".repeat(INDENT)),
        // So may a line between brackets or braces.
        ErrorKind::TabInBlockIndentation if ends_in_flow_collection(&before[..line_start]) => {
            (line_start..line_start, " ".repeat(INDENT))
        }
        // The `|` of a block scalar may be directly below its key.
        ErrorKind::SimpleKeyExpected if rest.starts_with(['|', '>']) => (offset..offset, " ".to_owned()),
        // `[cat, -]`
        ErrorKind::PlainScalarStartsWithDashFlowIndicator if rest.starts_with('-') => {
            (offset..offset + 1, "'-'".to_owned())
        }
        // `"it\'s"`
        ErrorKind::UnknownQuotedScalarEscape => {
            let backslash = offset + find_escaped_apostrophe(rest)?;
            (backslash..backslash + 1, String::new())
        }
        _ => return None,
    };
    text.replace_range(range, &replacement);
    Some(())
}

fn ends_in_flow_collection(text: &str) -> bool {
    first_error(text).is_some_and(|error| matches!(error.kind(), ErrorKind::UnclosedFlowCollection { .. }))
}

/// Returns the offset of the first `\'` in the double-quoted scalar at the start of `text`.
fn find_escaped_apostrophe(text: &str) -> Option<usize> {
    let mut bytes = text.bytes().enumerate().skip(1);
    loop {
        let (offset, byte) = bytes.next().filter(|(_, byte)| *byte != b'"')?;
        if byte == b'\\' && bytes.next()?.1 == b'\'' {
            return Some(offset);
        }
    }
}
