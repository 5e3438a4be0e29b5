//! Quoting of users' text in messages.

/// Maximum number of characters of manifest text that a message quotes.
pub const MAX_QUOTED_CHARS: usize = 128;

/// Sanitises manifest text for a message: one line, truncated, with terminal control characters
/// escaped.
#[must_use]
pub fn sanitize(text: &str) -> String {
    one_line(text, MAX_QUOTED_CHARS)
}

/// Truncates user input for quoting in a message. Unlike [`sanitize`], it escapes nothing.
#[must_use]
pub fn truncate(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

/// Escapes `text` to one line and truncates it to `max_chars` characters.
#[must_use]
pub fn one_line(text: &str, max_chars: usize) -> String {
    let mut line: String = text.chars().take(max_chars).flat_map(escape).collect();
    if text.chars().nth(max_chars).is_some() {
        line.push('…');
    }
    line
}

fn escape(character: char) -> impl Iterator<Item = char> {
    // Bidirectional overrides and invisible characters can make a terminal display text other than
    // the rejected input.
    let invisible =
        matches!(character, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}');
    let escaped = character.is_control() || invisible;
    escaped.then(|| character.escape_default()).into_iter().flatten().chain((!escaped).then_some(character))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitize_escapes_controls_and_truncates() {
        assert_eq!(sanitize("a\u{1b}[31m\nb\u{202e}ü"), "a\\u{1b}[31m\\nb\\u{202e}ü");
        assert_eq!(sanitize(&"ü".repeat(1000)), format!("{}…", "ü".repeat(MAX_QUOTED_CHARS)));
    }
}
