//! Regular expressions in the dialect of nginx (PCRE), with limits on their size and their steps.
//!
//! An expression without lookaround and backreferences is matched in linear time.
//!
//! Invariant: the size of an expression is known, and within its limit, before it is compiled.

mod size;

use std::{ops::Range, sync::Arc};

use fancy_regex::{CompileError, Expr, Regex, RegexBuilder};
use thiserror::Error;

/// Maximum length of an expression.
/// Manual: limits/expressions; unit: bytes
const MAX_LEN: usize = 16 << 10;
/// Maximum size of a path's expression, in the units of [`size`].
const MAX_PATH_SIZE: usize = 100_000;
/// Maximum size of the expression in `auth-tls-match-cn` or `canary-by-header-pattern`.
/// Manual: limits/expressions
///
/// Such an expression is compiled whenever the annotations are checked.
const MAX_ANNOTATION_SIZE: usize = 20_000;
/// Maximum memory for one compiled part of an expression, in bytes.
const MAX_COMPILED_BYTES: usize = 1 << 20;
/// Maximum memory for the states that matches add to one part, on one thread, in bytes.
const MAX_CACHE_BYTES: usize = 64 << 10;
/// Maximum number of times that one match may backtrack.
const MAX_STEPS: usize = 100_000;
/// Maximum length in bytes of a text for an expression with lookaround, which can scan the rest of the
/// text at each position without backtracking. nginx refuses longer request lines.
const MAX_LOOKAROUND_TEXT: usize = 8 << 10;
/// The number of groups that can be referred to, including the whole match.
const GROUPS: usize = 10;

/// A compiled regular expression.
#[derive(Debug, Clone)]
pub struct Pattern {
    regex: Arc<Regex>,
    size: usize,
    backtracks: bool,
    has_lookaround: bool,
}

/// The reason why a text is not a supported regular expression.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PatternError {
    /// The text is too long.
    #[error("it is longer than {MAX_LEN} bytes")]
    TooLong,
    /// The compiled expression is too large.
    #[error("it is too large when it is compiled; use fewer or smaller repetitions and Unicode classes")]
    TooLarge,
    /// The expression calls one of its groups. Each call is compiled anew, so a few of them can take gigabytes.
    #[error("it calls a group as a subroutine; write the group out instead")]
    Subroutine,
    /// The text is malformed, or uses a feature that is not supported.
    #[error("{0}")]
    Syntax(String),
}

/// A match was abandoned, so its result is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the regular expression exceeded its limit of {MAX_STEPS} steps")]
pub struct StepLimitExceeded;

impl Pattern {
    /// Compiles a rule's path. As in ingress-nginx, it is case-insensitive and anchored at the start.
    ///
    /// # Errors
    /// Fails if the text is malformed or exceeds a limit.
    pub fn path(text: &str) -> Result<Self, PatternError> {
        Self::compile(text, true)
    }

    /// Compiles a case-sensitive expression that may match anywhere.
    ///
    /// # Errors
    /// Fails if the text is malformed or exceeds a limit.
    pub fn unanchored(text: &str) -> Result<Self, PatternError> {
        Self::compile(text, false)
    }

    fn compile(text: &str, is_path: bool) -> Result<Self, PatternError> {
        let Parsed { translated, tree, size } = Parsed::new(text, is_path)?;
        let has_lookaround = tree.has_descendant_or_self(|part| matches!(part, Expr::LookAround(..)));
        let source = if is_path { format!("^(?:{translated})") } else { translated };
        let mut builder = RegexBuilder::new(&source);
        builder.case_insensitive(is_path).backtrack_limit(MAX_STEPS);
        builder.delegate_size_limit(MAX_COMPILED_BYTES).delegate_dfa_size_limit(MAX_CACHE_BYTES);
        let regex = builder.build().map_err(|error| describe(&error))?;
        Ok(Self { regex: Arc::new(regex), size, backtracks: size::backtracks(&tree), has_lookaround })
    }

    /// Returns the most steps that a match against a text can take, roughly. A step takes nanoseconds.
    #[must_use]
    pub fn cost(&self, text: &str) -> usize {
        let scan = self.size.saturating_mul(text.len());
        if !self.backtracks {
            return scan;
        }
        scan.saturating_add(text.len().saturating_mul(text.len())).saturating_add(MAX_STEPS)
    }

    /// Returns whether the expression matches a text.
    ///
    /// # Errors
    /// Fails if the answer takes too many steps.
    pub fn is_match(&self, text: &str) -> Result<bool, StepLimitExceeded> {
        self.check_length(text)?;
        self.regex.is_match(text).map_err(|_| StepLimitExceeded)
    }

    /// Returns the byte ranges of groups 0 to 9, if the expression matches.
    ///
    /// # Errors
    /// Fails if the answer takes too many steps.
    pub fn captures(&self, text: &str) -> Result<Option<Vec<Option<Range<usize>>>>, StepLimitExceeded> {
        self.check_length(text)?;
        let Some(groups) = self.regex.captures(text).map_err(|_| StepLimitExceeded)? else { return Ok(None) };
        Ok(Some((0..GROUPS).map(|index| groups.get(index).map(|group| group.range())).collect()))
    }

    fn check_length(&self, text: &str) -> Result<(), StepLimitExceeded> {
        if self.has_lookaround && text.len() > MAX_LOOKAROUND_TEXT { Err(StepLimitExceeded) } else { Ok(()) }
    }
}

/// An expression that has passed the checks that need no compilation.
struct Parsed {
    translated: String,
    tree: Expr,
    size: usize,
}

impl Parsed {
    fn new(text: &str, is_path: bool) -> Result<Self, PatternError> {
        if text.len() > MAX_LEN {
            return Err(PatternError::TooLong);
        }
        let translated = translate(text);
        // The text is parsed by itself first, because `a)|(b` would escape from the anchor's group.
        let tree = Expr::parse_tree(&translated).map_err(|error| describe(&error))?.expr;
        if tree.has_descendant_or_self(|part| matches!(part, Expr::SubroutineCall(_))) {
            return Err(PatternError::Subroutine);
        }
        let size = size::of(&tree);
        if size > if is_path { MAX_PATH_SIZE } else { MAX_ANNOTATION_SIZE } {
            return Err(PatternError::TooLarge);
        }
        Ok(Self { translated, tree, size })
    }
}

/// Returns the size of a path's expression without compiling it. A few faults, such as `[z-a]`, go unnoticed.
pub(crate) fn path_size(text: &str) -> Result<usize, PatternError> {
    Parsed::new(text, true).map(|parsed| parsed.size)
}

/// Like [`path_size`], for an annotation's expression.
pub(crate) fn annotation_size(text: &str) -> Result<usize, PatternError> {
    Parsed::new(text, false).map(|parsed| parsed.size)
}

/// Reduces an error to its cause. Its position is left out, because it refers to the translated text.
fn describe(error: &fancy_regex::Error) -> PatternError {
    let cause = match error {
        fancy_regex::Error::ParseError(_, cause) => cause.to_string(),
        fancy_regex::Error::CompileError(cause) => match &**cause {
            CompileError::InnerError(inner) if inner.size_limit().is_some() => return PatternError::TooLarge,
            CompileError::InnerError(inner) => {
                inner.syntax_error().map_or_else(|| inner.to_string(), ToString::to_string)
            }
            CompileError::LookBehindNotConst | CompileError::VariableLookBehindRequiresFeature => {
                "a lookbehind must have a fixed length".to_owned()
            }
            other => other.to_string(),
        },
        other => other.to_string(),
    };
    // A syntax error starts with lines that repeat the expression.
    let last_line = cause.lines().last().unwrap_or_default().trim_start_matches("error: ");
    let mut characters = last_line.chars();
    let first = characters.next().map(|first| first.to_ascii_lowercase());
    PatternError::Syntax(first.into_iter().chain(characters).take(200).collect())
}

/// Rewrites the PCRE spellings that the library rejects, or reads differently.
fn translate(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        rest = &rest[first.len_utf8()..];
        match first {
            '\\' => match ascii_set(rest) {
                Some(members) => {
                    let is_negated = rest.starts_with(['D', 'W']);
                    output.extend([if is_negated { "[^" } else { "[" }, members, "]"]);
                    rest = &rest[1..];
                }
                None => rest = translate_escape(rest, &mut output),
            },
            '[' => rest = translate_class(rest, &mut output),
            // Release 0.2 accepted the glob `**`, which means the same as `*`.
            '*' => {
                output.push('*');
                rest = rest.trim_start_matches('*');
            }
            other => output.push(other),
        }
    }
    output
}

/// Returns the members of `\d` or `\w`, if the text after a backslash names that set or its complement.
/// They are ASCII in PCRE. The library's Unicode sets are so large that `\w{32}` exceeds the size limit.
fn ascii_set(text: &str) -> Option<&'static str> {
    match text.chars().next()? {
        'd' | 'D' => Some("0-9"),
        'w' | 'W' => Some("0-9A-Za-z_"),
        _ => None,
    }
}

/// Translates the text after a backslash. Returns the text after the escape.
fn translate_escape<'a>(text: &'a str, output: &mut String) -> &'a str {
    let Some(first) = text.chars().next() else {
        output.push('\\');
        return text;
    };
    let rest = &text[first.len_utf8()..];
    match first {
        'Q' => {
            let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            for character in quoted.chars() {
                push_literal(character, output);
            }
            return after;
        }
        // The library would read these as word boundaries.
        '<' | '>' => output.push(first),
        _ => output.extend(['\\', first]),
    }
    rest
}

/// Translates the text after the `[` of a character class. Returns the text after the class.
fn translate_class<'a>(text: &'a str, output: &mut String) -> &'a str {
    output.push('[');
    let mut rest = text;
    // A `]` at the start is a member of the class.
    for start in ['^', ']'] {
        if let Some(after) = rest.strip_prefix(start) {
            output.push(start);
            rest = after;
        }
    }
    let mut follows_set = false;
    while let Some(first) = rest.chars().next() {
        let is_set = starts_with_set(rest);
        if let Some(length) = named_class_length(rest) {
            output.push_str(&rest[..length]);
            rest = &rest[length..];
            follows_set = true;
            continue;
        }
        rest = &rest[first.len_utf8()..];
        match first {
            ']' => {
                output.push(']');
                break;
            }
            '\\' => match ascii_set(rest).filter(|_| rest.starts_with(['d', 'w'])) {
                Some(members) => {
                    output.push_str(members);
                    rest = &rest[1..];
                }
                None => rest = translate_escape(rest, output),
            },
            // A hyphen beside a set, as in `[\w-.]`, cannot form a range.
            '-' if follows_set || starts_with_set(rest) => push_literal('-', output),
            // The library would read these as a nested class and as operators.
            '[' | '&' | '~' => push_literal(first, output),
            other => output.push(other),
        }
        follows_set = is_set;
    }
    rest
}

/// Returns whether a text starts with an escape such as `\w`.
fn starts_with_set(text: &str) -> bool {
    text.strip_prefix('\\').is_some_and(|rest| rest.starts_with(['d', 'D', 's', 'S', 'w', 'W']))
}

/// Returns the length of a class such as `[:alpha:]` at the start of a text.
fn named_class_length(text: &str) -> Option<usize> {
    let name_start = text.strip_prefix("[:")?;
    let after_name = name_start.trim_start_matches(|next: char| next.is_ascii_lowercase() || next == '^');
    Some(text.len() - after_name.strip_prefix(":]")?.len())
}

/// Appends a character so that it stands for itself, also in a class.
fn push_literal(character: char, output: &mut String) {
    if r"\.+*?()|[]{}^$#-&~".contains(character) {
        output.push('\\');
    }
    output.push(character);
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    #[test]
    fn paths_match_as_in_nginx() {
        for (pattern, matching, other) in [
            ("/(?!api)(.*)", "/shop", "/API/users"),
            (r"/.*(?<!\.php)$", "/a.html", "/a.php"),
            ("/a|/b", "/B/c", "/c/b"),
            (r"/(\w+)/\1", "/x/x", "/x/y"),
            (r"/\Qa.b(\E/", "/a.b(/", "/axb(/"),
            (r"/[\w-.]+$", "/a-b.c", "/a,b"),
            (r"/[.-\d]+$", "/1-2.3", "/a"),
            ("/[[:digit:][]+$", "/1[", "/a"),
            (r"\/users\/{id}", "/users/{id}", "/users/1"),
            (r"/\<a\>", "/<a>", "/a"),
            (r"/\w{1,255}/[\w-]{1,255}$", "/a_1/b-2", "/a-1/b"),
            (r"/\D\W[^\d]\\d", r"/a-b\d", r"/a-1\d"),
            ("/static/**", "/static/a", "/other"),
        ] {
            let compiled = Pattern::path(pattern).unwrap();
            assert_eq!(compiled.is_match(matching), Ok(true), "{pattern}");
            assert_eq!(compiled.is_match(other), Ok(false), "{pattern}");
        }
    }

    #[test]
    fn unanchored_pattern_is_case_sensitive_and_matches_anywhere() {
        let pattern = Pattern::unanchored("CN=(ada|bob)").unwrap();
        assert_eq!(pattern.is_match("O=shop,CN=ada"), Ok(true));
        assert_eq!(pattern.is_match("CN=Ada"), Ok(false));
    }

    #[test]
    fn groups_keep_their_numbers() {
        let groups = Pattern::path("/(?!x)(a)(b)?(.*)").unwrap().captures("/acd").unwrap().unwrap();
        assert_eq!(groups[..5], [Some(0..4), Some(1..2), None, Some(2..4), None]);
        assert_eq!(groups.len(), GROUPS);
    }

    #[test]
    fn invalid_expression_has_a_cause_of_one_line() {
        for (pattern, cause) in [("/(a", "parenthesis"), ("/[z-a]", "range"), ("/a)|(b", ""), ("/a\\", "backslash")] {
            let error = Pattern::path(pattern).unwrap_err().to_string();
            assert!(error.contains(cause) && !error.contains('\n'), "{pattern}: {error}");
        }
        assert_eq!(Pattern::path("/(a{1000}){1000}").unwrap_err(), PatternError::TooLarge);
        assert_eq!(Pattern::path(&"a".repeat(MAX_LEN + 1)).unwrap_err(), PatternError::TooLong);
    }

    #[test]
    fn parts_of_an_expression_share_one_size_limit() {
        let part = "(?=(?:ab|cd){500})";
        assert!(Pattern::path(part).is_ok());
        assert_eq!(Pattern::path(&part.repeat(800)).unwrap_err(), PatternError::TooLarge);
    }

    #[test]
    fn growth_is_refused_before_compilation() {
        for call in [r"/(a\g<1>?\g<1>?\g<1>?)", r"/(?<n>a)\g<n>", r"/a\g<0>?"] {
            assert_eq!(path_size(call), Err(PatternError::Subroutine), "{call}");
        }
        for large in [r"[\s\S]".repeat(100), r"(\pL{20}){20}".to_owned(), "(((){999}){999}){999}".to_owned()] {
            assert_eq!(path_size(&large), Err(PatternError::TooLarge), "{large}");
        }
        assert!(path_size("/api/orders(/|$)(.*)").unwrap() < 250);
    }

    #[test]
    fn expensive_match_is_abandoned() {
        let exponential = Pattern::path("/(a|b|ab)*(?>c)").unwrap();
        assert_eq!(exponential.is_match(&format!("/{}", "ab".repeat(40))), Err(StepLimitExceeded));
        let long = format!("/{}", "a".repeat(MAX_LOOKAROUND_TEXT));
        assert_eq!(Pattern::path("/(?!b)").unwrap().is_match(&long), Err(StepLimitExceeded));
        assert_eq!(Pattern::path("/(a+)+b").unwrap().is_match(&long), Ok(false));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn quoted_text_matches_itself(text in "[ -~é]{0,16}") {
            prop_assume!(!text.contains(r"\E"));
            let pattern = Pattern::unanchored(&format!(r"^\Q{text}\E$")).unwrap();
            prop_assert_eq!(pattern.is_match(&text), Ok(true));
        }
    }
}
