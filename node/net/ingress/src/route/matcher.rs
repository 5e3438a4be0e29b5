//! The conditions that rules put on the normalized path of a request.

use quorate_routing::ingress::{Pattern, StepLimitExceeded};

use crate::{matching, path};

/// A condition on the normalized path.
pub(crate) enum Matcher {
    Exact(String),
    /// A prefix of whole segments, without a trailing slash.
    Segments(String),
    /// A prefix of characters.
    Start(String),
    Regex(Pattern),
    /// A prefix in either case, which stands for a rule whose meaning is not known exactly.
    Approximate {
        /// It has no trailing slash.
        prefix: String,
        is_whole_segments: bool,
        /// Whether the prefix is only the literal start of a regular expression.
        is_truncated: bool,
        /// Whether the expression may be valid, and was refused for its cost.
        is_over_limit: bool,
    },
    /// Any path, for a default backend.
    Default,
}

impl Matcher {
    /// Returns the condition of a path that is no regular expression.
    pub(crate) fn literal(path: &str, path_type: &str) -> Self {
        let path = path::normalize(path).unwrap_or(path.into());
        match path_type {
            "Exact" => Self::Exact(path.into_owned()),
            "Prefix" => Self::Segments(path.trim_end_matches('/').to_owned()),
            _ => Self::Start(path.into_owned()),
        }
    }

    /// Matches at least the requests of a rule that exceeds a limit. The rule keeps its precedence: an
    /// earlier release may have enforced its access control, which must not pass to a shorter, open path.
    pub(crate) fn over_limit(path: &str, path_type: &str, is_regex: bool) -> Self {
        let mut matcher = Self::approximate(path, path_type, is_regex);
        if let Self::Approximate { is_over_limit, .. } = &mut matcher {
            *is_over_limit = true;
        }
        matcher
    }

    /// Matches at least the requests of a rule whose expression or annotations are invalid. Without
    /// `is_regex`, the path may still be an expression for another controller.
    pub(crate) fn approximate(path: &str, path_type: &str, is_regex: bool) -> Self {
        // An exact path keeps its precedence over an open prefix of the same length.
        if path_type == "Exact" {
            return Self::Exact(path::normalize(path).unwrap_or(path.into()).into_owned());
        }
        let literal = literal_start(path);
        let is_truncated = literal.len() < path.len();
        let prefix = path::normalize(literal).unwrap_or(literal.into());
        Self::Approximate {
            prefix: prefix.trim_end_matches('/').to_owned(),
            is_whole_segments: path_type == "Prefix" && !is_regex && !is_truncated,
            is_truncated,
            is_over_limit: false,
        }
    }

    pub(crate) fn matches(&self, path: &str) -> Result<bool, StepLimitExceeded> {
        let ends_segment = |rest: &str| rest.is_empty() || rest.starts_with('/');
        Ok(match self {
            Self::Exact(exact) => path == exact,
            Self::Segments(prefix) => path.strip_prefix(prefix.as_str()).is_some_and(ends_segment),
            Self::Start(prefix) => path.starts_with(prefix.as_str()),
            Self::Regex(pattern) => pattern.is_match(path)?,
            Self::Approximate { prefix, is_whole_segments, .. } => {
                path.split_at_checked(prefix.len()).is_some_and(|(start, rest)| {
                    start.eq_ignore_ascii_case(prefix) && (!is_whole_segments || ends_segment(rest))
                })
            }
            Self::Default => true,
        })
    }

    /// Returns the text of each group of a regular expression. A group that took no part is empty.
    pub(crate) fn groups<'a>(&self, path: &'a str) -> Result<Vec<&'a str>, StepLimitExceeded> {
        let Self::Regex(pattern) = self else { return Ok(Vec::new()) };
        let ranges = matching::run([pattern], path, || pattern.captures(path))?.unwrap_or_default();
        Ok(ranges.into_iter().map(|range| range.and_then(|range| path.get(range)).unwrap_or_default()).collect())
    }
}

/// Returns the text with which every match of an expression starts. A dot in the middle of that text
/// counts as itself, because in a path such as `/.well-known` its author meant it so.
fn literal_start(expression: &str) -> &str {
    if has_top_level_alternative(expression) {
        return "";
    }
    let expression = expression.strip_prefix('^').unwrap_or(expression);
    let Some(end) = expression.find(|character| r"\+*?()|[]{}^$".contains(character)) else { return expression };
    let (literal, rest) = expression.split_at(end);
    let mut characters = literal.chars();
    // These quantifiers make the preceding character optional.
    if rest.starts_with(['*', '?', '{']) {
        characters.next_back();
    }
    characters.as_str().trim_end_matches('.')
}

fn has_top_level_alternative(expression: &str) -> bool {
    let mut depth = 0_usize;
    let mut characters = expression.chars();
    while let Some(character) = characters.next() {
        match character {
            '\\' => _ = characters.next(),
            '(' => depth += 1,
            ')' => depth = depth.saturating_sub(1),
            '|' if depth == 0 => return true,
            _ => {}
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn literal_start_ends_before_the_first_operator() {
        for (expression, expected) in [
            ("/.well-known/keys", "/.well-known/keys"),
            ("^/admin(/|$", "/admin"),
            ("/admins?/(", "/admin"),
            ("/files/.*[", "/files/"),
            ("/files/.+[", "/files/"),
            ("/a|/b(", ""),
            ("(", ""),
        ] {
            assert_eq!(literal_start(expression), expected, "{expression}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn approximation_covers_the_expression(
            expression in r"/(a|b|a\?|b\*|a\+|\.\*|\(a\|b\)|\|/){0,4}",
            path in "/[abAB]{0,4}",
        ) {
            let is_match = matches!(Pattern::path(&expression).map(|pattern| pattern.is_match(&path)), Ok(Ok(true)));
            let approximation = Matcher::approximate(&expression, "ImplementationSpecific", false);
            let is_covered = matches!(approximation.matches(&path), Ok(true));
            prop_assert!(is_covered || !is_match);
        }
    }
}
