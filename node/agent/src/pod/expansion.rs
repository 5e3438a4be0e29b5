//! Expansion of `$(NAME)`, and the limits on a container's variables and arguments (pure).
//!
//! A few lines of a pod can describe gigabytes: each variable may repeat earlier ones, and each
//! `envFrom` a whole ConfigMap.
//!
//! Invariant: an expanded text is measured and charged before it is built.

use std::collections::BTreeMap;

use thiserror::Error;

/// Maximum size of one argument, `NAME=value` or `subPathExpr`, after the expansion of `$(NAME)`.
/// Manual: limits/pods; unit: bytes
///
/// This is Linux's `MAX_ARG_STRLEN`, which includes the terminator.
const MAX_STRING_BYTES: usize = 128 << 10;

/// Maximum size of all arguments and variables of one container, including `envFrom`, the variables that describe
/// Services, and the commands of probes. A variable that is defined twice counts twice.
/// Manual: limits/pods; unit: bytes
///
/// This is Linux's `ARG_MAX` with the default stack of 8 MiB.
const MAX_PROCESS_BYTES: usize = 2 << 20;

/// What the kernel counts for a string besides its text: the terminator and a pointer.
const KERNEL_OVERHEAD: usize = 9;

/// Maximum size of all arguments and variables of one pod. It is divided equally between the pod's containers.
/// Manual: limits/pods; unit: bytes
///
/// The agent may hold the strings of all containers in memory at once.
const MAX_POD_BYTES: usize = 4 << 20;

/// What the agent needs for a string besides its text.
const MEMORY_OVERHEAD: usize = 96;

/// Environment variables by name.
pub(crate) type Variables = BTreeMap<String, String>;

/// A limit that a container's strings exceed. The message continues a sentence about one of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(crate) enum ExpansionError {
    #[error("is longer than 128 KiB, the most that a process accepts in one string; use a volume for large values")]
    String,
    #[error("takes the container's variables and arguments beyond 2 MiB, the most that a process accepts")]
    Process,
    #[error("takes the container's variables and arguments beyond its share of the 4 MiB that a pod may have")]
    Pod,
}

/// The room that is left for the strings of one container. A variable that is defined again counts again,
/// so the allowance also bounds the work.
#[derive(Debug)]
pub(crate) struct Allowance {
    process_bytes: usize,
    memory_bytes: usize,
}

impl Allowance {
    /// Returns the allowance of one of a pod's `containers`, which have equal shares.
    pub(crate) fn among(containers: usize) -> Self {
        Self { process_bytes: MAX_PROCESS_BYTES, memory_bytes: MAX_POD_BYTES / containers.max(1) }
    }

    /// Charges an argument of `length` bytes.
    fn charge_argument(&mut self, length: usize) -> Result<(), ExpansionError> {
        if length >= MAX_STRING_BYTES {
            return Err(ExpansionError::String);
        }
        self.process_bytes = self.process_bytes.checked_sub(length + KERNEL_OVERHEAD).ok_or(ExpansionError::Process)?;
        self.charge_memory(length + MEMORY_OVERHEAD)
    }

    /// Charges a variable, which the process receives as `NAME=value`.
    pub(crate) fn charge_variable(&mut self, name: &str, value_length: usize) -> Result<(), ExpansionError> {
        self.charge_argument(value_length.saturating_add(name.len() + 1))
    }

    /// Charges memory that is not passed to the process.
    pub(crate) fn charge_memory(&mut self, bytes: usize) -> Result<(), ExpansionError> {
        self.memory_bytes = self.memory_bytes.checked_sub(bytes).ok_or(ExpansionError::Pod)?;
        Ok(())
    }

    /// Expands the value of the variable `name`.
    pub(crate) fn expand_variable(
        &mut self,
        name: &str,
        text: &str,
        variables: &Variables,
    ) -> Result<String, ExpansionError> {
        self.charge_variable(name, expanded_length(text, variables))?;
        Ok(expand(text, variables))
    }

    /// Expands an argument or a path.
    pub(crate) fn expand_argument(&mut self, text: &str, variables: &Variables) -> Result<String, ExpansionError> {
        self.charge_argument(expanded_length(text, variables))?;
        Ok(expand(text, variables))
    }

    /// Expands the words of a command.
    pub(crate) fn expand_words(
        &mut self,
        words: Option<&[String]>,
        variables: &Variables,
    ) -> Result<Vec<String>, ExpansionError> {
        words.into_iter().flatten().map(|word| self.expand_argument(word, variables)).collect()
    }
}

/// Returns the name of a variable that a text refers to and that is not defined.
pub(crate) fn undefined_variable<'a>(text: &'a str, variables: &Variables) -> Option<&'a str> {
    parts(text).filter_map(|part| part.name).find(|name| !variables.contains_key(*name))
}

fn expanded_length(text: &str, variables: &Variables) -> usize {
    parts(text).map(|part| part.value(variables).len()).fold(0, usize::saturating_add)
}

/// Expands `$(NAME)` to the variable's value and `$$` to `$`. References to undefined variables are
/// left unchanged.
fn expand(text: &str, variables: &Variables) -> String {
    let mut expanded = String::with_capacity(expanded_length(text, variables));
    expanded.extend(parts(text).map(|part| part.value(variables)));
    expanded
}

/// A run of plain text, or a reference.
struct Part<'a> {
    text: &'a str,
    /// The variable that `text` refers to.
    name: Option<&'a str>,
}

impl<'a> Part<'a> {
    fn value(&self, variables: &'a Variables) -> &'a str {
        self.name.and_then(|name| variables.get(name)).map_or(self.text, String::as_str)
    }
}

fn parts(text: &str) -> impl Iterator<Item = Part<'_>> {
    // No reference starts in this tail. A search from each `$(` in it would take quadratic time.
    let unclosed_length = text.rfind(')').map_or(text.len(), |at| text.len() - at - 1);
    let mut rest = text;
    std::iter::from_fn(move || {
        if let Some(after) = rest.strip_prefix("$$") {
            rest = after;
            return Some(Part { text: "$", name: None });
        }
        let opened = rest.strip_prefix("$(").filter(|_| rest.len() > unclosed_length);
        let name = opened.and_then(|inner| inner.split_once(')')).map(|(name, _)| name);
        let length = match name {
            Some(name) => "$()".len() + name.len(),
            None if rest.starts_with('$') => 1,
            None => rest.find('$').unwrap_or(rest.len()),
        };
        let (text, after) = rest.split_at(length);
        rest = after;
        (!text.is_empty()).then_some(Part { text, name })
    })
}

#[cfg(test)]
mod tests {
    use proptest::test_runner::TestRunner;

    use super::*;

    fn variables() -> Variables {
        [("A".to_owned(), "é$(A)".to_owned()), ("K".to_owned(), "k".repeat(1024))].into()
    }

    #[test]
    fn references_and_escapes_expand_as_in_kubernetes() {
        for (text, expected) in [
            ("x$(A)y", "xé$(A)y"),
            ("$$(A) $$$(A)", "$(A) $é$(A)"),
            ("$(B)$()$", "$(B)$()$"),
            ("$($(A))", "$($(A))"),
            ("$(A)$(A $$", "é$(A)$(A $"),
        ] {
            assert_eq!(expand(text, &variables()), expected, "{text}");
        }
        assert_eq!(undefined_variable("$$(C)$(A)$(B)", &variables()), Some("B"));
    }

    #[test]
    fn escaped_text_expands_to_itself() {
        let property = |text: String| {
            assert_eq!(expand(&text.replace('$', "$$"), &variables()), text);
            assert_eq!(expanded_length(&text, &variables()), expand(&text, &variables()).len());
            Ok(())
        };
        TestRunner::deterministic().run(&r"(\$|\(|\)|A|é){0,12}", property).unwrap();
    }

    #[test]
    fn limits_are_those_of_the_kernel_and_of_the_pod() {
        let longest = format!("{}{}", "$(K)".repeat(127), "x".repeat(1023));
        let expand = |containers: usize, words: Vec<String>| {
            Allowance::among(containers).expand_words(Some(&words), &variables()).map(|words| words.len())
        };
        assert_eq!(expand(1, vec![longest.clone(); 15]), Ok(15));
        assert_eq!(expand(1, vec![format!("{longest}x")]), Err(ExpansionError::String));
        assert_eq!(expand(1, vec![longest.clone(); 16]), Err(ExpansionError::Process));
        assert_eq!(expand(4, vec![longest; 8]), Err(ExpansionError::Pod));
    }
}
