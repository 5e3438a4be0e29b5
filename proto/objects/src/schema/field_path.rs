//! Field paths, such as `spec.containers[0].image` and `metadata.labels[app.kubernetes.io/name]`.
//!
//! A path is stored as steps and formatted only for display, because map keys may contain dots and
//! brackets.

use std::fmt;

/// A path from an object's root to one of its values.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Path(pub Vec<Step>);

/// One step of a path.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Into a field of an object.
    Field(String),
    /// Into a value of a map, by its key.
    Key(String),
    /// Into an item of a list, counted from 0.
    Index(usize),
}

/// Maximum number of characters of manifest text that a message quotes.
const MAX_QUOTED_CHARS: usize = 128;

impl fmt::Display for Path {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, step) in self.0.iter().enumerate() {
            match step {
                Step::Field(name) if index == 0 => write!(formatter, "{}", sanitize(name))?,
                Step::Field(name) => write!(formatter, ".{}", sanitize(name))?,
                Step::Key(key) => write!(formatter, "[{}]", sanitize(key))?,
                Step::Index(item) => write!(formatter, "[{item}]")?,
            }
        }
        Ok(())
    }
}

/// Sanitises manifest text for a message: one line, truncated, with terminal control characters
/// escaped.
pub(crate) fn sanitize(text: &str) -> String {
    one_line(text, MAX_QUOTED_CHARS)
}

/// Escapes `text` to one line and truncates it to `max_chars` characters.
pub(crate) fn one_line(text: &str, max_chars: usize) -> String {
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
    fn path_formats_as_in_kubernetes() {
        let path = Path(vec![
            Step::Field("spec".to_owned()),
            Step::Field("containers".to_owned()),
            Step::Index(2),
            Step::Field("resources".to_owned()),
            Step::Field("limits".to_owned()),
            Step::Key("nvidia.com/gpu".to_owned()),
        ]);
        assert_eq!(path.to_string(), "spec.containers[2].resources.limits[nvidia.com/gpu]");
    }

    #[test]
    fn sanitize_escapes_controls_and_truncates() {
        assert_eq!(sanitize("a\u{1b}[31m\nb\u{202e}ü"), "a\\u{1b}[31m\\nb\\u{202e}ü");
        assert_eq!(sanitize(&"ü".repeat(1000)), format!("{}…", "ü".repeat(MAX_QUOTED_CHARS)));
    }
}
