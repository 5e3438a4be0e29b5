//! Regular expressions in Go's RE2 syntax, for schema patterns and CEL.
//!
//! Users choose the expressions, so compiled ones live in a cache of bounded size, and callers are
//! told the cost of compiling and matching.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use regex::{Regex, RegexBuilder};
use thiserror::Error;

/// Maximum length of an expression in bytes.
const MAX_LENGTH: usize = 16 << 10;

/// The unit of a compiled expression's weight, in bytes. Almost all expressions fit into one.
const WEIGHT_UNIT: usize = 64 << 10;

/// The weight of an expression that exceeds one unit. Larger expressions are rejected.
const HEAVY: usize = 64;

/// Total weight at which the cache is emptied.
const CACHE_CAPACITY: usize = 256;

/// The cost of compiling one unit of weight, in CEL cost units.
const COMPILE_COST: usize = 1_000;

/// Maximum number of large classes in a case-insensitive expression. Folding the case of one takes up to
/// milliseconds, however small the compiled form is.
const MAX_FOLDED_CLASSES: usize = 32;

/// The cost of folding one, in CEL cost units.
const FOLDING_COST: usize = 10_000;

/// The compiled expressions by source, and their total weight.
static CACHE: Mutex<(BTreeMap<String, Pattern>, usize)> = Mutex::new((BTreeMap::new(), 0));

/// A compiled regular expression.
#[derive(Debug, Clone)]
pub struct Pattern {
    /// The translated expression.
    pub regex: Arc<Regex>,
    weight: usize,
    folded_classes: usize,
    is_cached: bool,
}

/// The reason why an expression cannot be compiled.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum PatternError {
    /// The source is too long.
    #[error("the expression is longer than the limit of {MAX_LENGTH} bytes")]
    TooLong,
    /// The compiled form is too large.
    #[error("the compiled expression is larger than the limit of 4 MiB")]
    TooLarge,
    /// Too much of Unicode is matched in both cases.
    #[error("the expression ignores the case of more than {MAX_FOLDED_CLASSES} Unicode classes")]
    TooManyClasses,
    /// The source is malformed.
    #[error("{0}")]
    Syntax(String),
}

impl Pattern {
    /// Compiles an expression, or returns it from the cache.
    pub fn compile(source: &str) -> Result<Self, PatternError> {
        if let Some(pattern) = CACHE.lock().0.get(source) {
            return Ok(Self { is_cached: true, ..pattern.clone() });
        }
        if source.len() > MAX_LENGTH {
            return Err(PatternError::TooLong);
        }
        let translated = translate(source);
        let folded_classes = folded_classes(&translated);
        if folded_classes > MAX_FOLDED_CLASSES {
            return Err(PatternError::TooManyClasses);
        }
        let build = |weight: usize| {
            let mut builder = RegexBuilder::new(&translated);
            let regex = builder.size_limit(weight * WEIGHT_UNIT).dfa_size_limit(weight * WEIGHT_UNIT).build()?;
            Ok(Self { regex: regex.into(), weight, folded_classes, is_cached: false })
        };
        let pattern = build(1).or_else(|_| build(HEAVY)).map_err(|error: regex::Error| match error {
            // The last line has the cause. The others quote the translated expression.
            regex::Error::Syntax(text) => {
                PatternError::Syntax(text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned())
            }
            _ => PatternError::TooLarge,
        })?;
        let (patterns, weight) = &mut *CACHE.lock();
        *weight += pattern.weight;
        if *weight > CACHE_CAPACITY {
            (*patterns, *weight) = (BTreeMap::new(), pattern.weight);
        }
        patterns.insert(source.to_owned(), pattern.clone());
        Ok(pattern)
    }

    /// Returns the cost of obtaining this pattern and matching it against `text`.
    pub fn cost(&self, text: &str) -> usize {
        let compiling = if self.is_cached { 0 } else { COMPILE_COST };
        let folding = if self.is_cached { 0 } else { self.folded_classes * FOLDING_COST };
        let matching = (1 + text.len() / 10) * (1 + self.regex.as_str().len() / 16);
        (compiling + matching).saturating_mul(self.weight).saturating_add(folding)
    }
}

/// Counts the classes that may span much of Unicode, if any part of an expression ignores case.
fn folded_classes(expression: &str) -> usize {
    let sets_case_flag = |rest: &str| rest.chars().take_while(char::is_ascii_alphabetic).any(|flag| flag == 'i');
    if !expression.split("(?").skip(1).any(sets_case_flag) {
        return 0;
    }
    let starts = [r"\p", r"\P", r"\x{", r"\u", r"\U", "[:^"];
    let escapes: usize = starts.into_iter().map(|start| expression.matches(start).count()).sum();
    let ranges = expression.split('-').skip(1).filter(|end| end.starts_with(|last: char| !last.is_ascii()));
    escapes + ranges.count()
}

/// Rewrites the constructs that mean something else to the `regex` crate than to Go: the Perl
/// classes are ASCII only, classes do not nest, and a `{` that starts no repetition is a literal.
fn translate(source: &str) -> String {
    let (mut output, mut rest) = (String::new(), source);
    // The length of the output at the first item of the open character class.
    let mut class_start = None;
    while let Some(letter) = take(&mut rest) {
        let in_class = class_start.is_some();
        match letter {
            '\\' => translate_escape(&mut rest, in_class, &mut output),
            '[' if !in_class => {
                output.push('[');
                if let Some(negated) = rest.strip_prefix('^') {
                    output.push('^');
                    rest = negated;
                }
                class_start = Some(output.len());
            }
            '[' => match rest.strip_prefix(':').and_then(|named| named.split_once(":]")) {
                Some((name, after)) => {
                    output.extend(["[:", name, ":]"]);
                    rest = after;
                }
                None => output.push_str(r"\["),
            },
            ']' if class_start.is_some_and(|start| start < output.len()) => {
                class_start = None;
                output.push(']');
            }
            ']' | '&' | '~' if in_class => output.extend(['\\', letter]),
            // A dash next to a class or another dash is a literal.
            '-' if in_class
                && (output.ends_with(":]") || output.ends_with('-') || class_start == Some(output.len())) =>
            {
                output.push_str(r"\x2D");
            }
            '{' if !in_class && !is_repetition(rest) => output.push_str(r"\{"),
            _ => output.push(letter),
        }
    }
    output
}

fn translate_escape(rest: &mut &str, in_class: bool, output: &mut String) {
    let Some(letter) = take(rest) else { return output.push('\\') };
    let class = match letter.to_ascii_lowercase() {
        'd' => Some("digit"),
        'w' => Some("word"),
        's' => Some("space"),
        _ => None,
    };
    if let Some(class) = class {
        let item = format!("[:{}{class}:]", if letter.is_uppercase() { "^" } else { "" });
        return output.push_str(&if in_class { item } else { format!("[{item}]") });
    }
    match letter {
        'b' | 'B' if !in_class => output.push_str(&format!(r"(?-u:\{letter})")),
        '<' | '>' => output.push(letter),
        'Q' => {
            let (literal, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            output.push_str(&regex::escape(literal));
            *rest = after;
        }
        'p' | 'P' | 'x' if rest.starts_with('{') => {
            let (argument, after) = rest.split_at(rest.find('}').map_or(rest.len(), |end| end + 1));
            output.push_str(&format!(r"\{letter}{argument}"));
            *rest = after;
        }
        _ => output.extend(['\\', letter]),
    }
}

fn take(rest: &mut &str) -> Option<char> {
    let mut letters = rest.chars();
    let first = letters.next();
    *rest = letters.as_str();
    first
}

/// Returns whether the text after a `{` is `n}`, `n,}` or `n,m}`.
fn is_repetition(rest: &str) -> bool {
    let after_minimum = rest.trim_start_matches(|letter: char| letter.is_ascii_digit());
    let maximum = after_minimum.strip_prefix(',').unwrap_or(after_minimum);
    after_minimum.len() < rest.len()
        && maximum.trim_start_matches(|letter: char| letter.is_ascii_digit()).starts_with('}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_mean_the_same_as_in_go() {
        for (source, matching, other) in [
            (r"^\d+$", "42", "٤٢"),
            (r"^[\w-.]{1,253}$", "a-b.c", "é"),
            (r"^[^\s]+\S$", "ab", "a b"),
            (r"^[[a]+$", "[a", "b"),
            (r"^[]a&&b]+$", "]&", "c"),
            (r"^[+--]$", ",", "a"),
            (r"^\${.*}$", "${x}", "x"),
            (r"^a{,2}$", "a{,2}", "a"),
            (r"^\Q1+1\E\<\p{Lu}\b", "1+1<A", "11<A"),
            (r"^[[:alpha:]/]+\/$", "a/", "1/"),
        ] {
            let regex = Pattern::compile(source).unwrap().regex;
            assert!(regex.is_match(matching) && !regex.is_match(other), "{source} became {regex}");
        }
    }

    #[test]
    fn invalid_and_oversized_expressions_are_rejected() {
        assert_eq!(Pattern::compile("(a").unwrap_err().to_string(), "unclosed group");
        assert_eq!(Pattern::compile("((a{999}){999}){999}").unwrap_err(), PatternError::TooLarge);
        let folded = format!("(?i){}", r"[\s\S]{0}".repeat(MAX_FOLDED_CLASSES + 1));
        assert_eq!(Pattern::compile(&folded).unwrap_err(), PatternError::TooManyClasses);
        assert_eq!(Pattern::compile(&"a".repeat(MAX_LENGTH + 1)).unwrap_err(), PatternError::TooLong);
    }
}
