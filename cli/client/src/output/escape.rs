//! Escaping of the characters with which text can control a terminal (pure).
//!
//! Invariant: each escape is also valid, and means the same character, in a double-quoted string of
//! JSON, YAML and TOML. Escaping a JSON document therefore does not change its value.

use std::borrow::Cow;

/// Escapes text that may have several lines. Line feeds and tabs remain.
pub(super) fn text(text: &str) -> Cow<'_, str> {
    escape_except(text, &['\n', '\t'])
}

/// Escapes one line of a text that is assembled before it is printed. Tabs remain.
pub fn line(line: &str) -> Cow<'_, str> {
    escape_except(line, &['\t'])
}

/// Escapes a table cell, in which a tab would shift the other columns.
pub fn cell(cell: &str) -> Cow<'_, str> {
    escape_except(cell, &[])
}

/// Returns whether a character changes the order in which text is displayed. These have Unicode's
/// property `Bidi_Control`.
pub(super) const fn is_bidi_control(character: char) -> bool {
    matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape_except<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let needs_escape = |character: char| {
        let is_separator = matches!(character, '\u{2028}' | '\u{2029}');
        (character.is_control() || is_separator || is_bidi_control(character)) && !kept.contains(&character)
    };
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            _ if !needs_escape(character) => escaped.push(character),
            '\n' => escaped.push_str("\\n"),
            '\r' => escaped.push_str("\\r"),
            '\t' => escaped.push_str("\\t"),
            _ => escaped.push_str(&format!("\\u{:04x}", u32::from(character))),
        }
    }
    Cow::Owned(escaped)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_line_feeds_and_tabs_depend_on_the_position() {
        let hostile = "\u{1b}[2J\r\0\u{7f}\u{9b}\u{202e}\u{2028}";
        let escaped = r"\u001b[2J\r\u0000\u007f\u009b\u202e\u2028";
        assert_eq!([text(hostile), line(hostile), cell(hostile)], [escaped; 3]);
        assert_eq!([text("\n\t"), line("\n\t"), cell("\n\t")], ["\n\t", "\\n\t", "\\n\\t"]);
    }

    #[test]
    fn ordinary_text_of_any_script_is_unchanged() {
        let ordinary = "C:\\dir Zoë 東京 שלום می\u{200c}خواهم 👩\u{200d}💻";
        assert_eq!(cell(ordinary), ordinary);
    }
}
