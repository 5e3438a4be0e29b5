//! The size of a regular expression: an estimate of the states of its compiled form.
//!
//! It follows from the syntax tree alone, so it is cheap, and every node arrives at the same number. The
//! memory of a compiled expression and the time to compile it both grow with it.

use fancy_regex::{Assertion, Expr};

/// What every expression costs.
const BASE: usize = 128;
/// A byte of a literal, in both cases.
const LITERAL_BYTE: usize = 2;
const ASCII_CLASS: usize = 4;
/// A dot or a negated class, which must decode UTF-8.
const OPEN_CLASS: usize = 16;
/// A class with hundreds of ranges, or one whose case takes milliseconds to fold.
const UNICODE_CLASS: usize = 2048;
/// The addition for each node of an expression that backtracks, whose parts are compiled separately.
const BACKTRACKING_NODE: usize = 16;

/// Returns the size of an expression.
pub(super) fn of(tree: &Expr) -> usize {
    let per_node = if backtracks(tree) { BACKTRACKING_NODE } else { 0 };
    BASE.saturating_add(states(tree)).saturating_add(per_node * nodes(tree))
}

/// Returns whether an expression may need more than a finite automaton.
pub(super) fn backtracks(tree: &Expr) -> bool {
    tree.has_descendant_or_self(|part| {
        !matches!(
            part,
            Expr::Empty
                | Expr::Any { .. }
                | Expr::Assertion(Assertion::StartText | Assertion::EndText)
                | Expr::Literal { .. }
                | Expr::Concat(_)
                | Expr::Alt(_)
                | Expr::Group(_)
                | Expr::Repeat { .. }
                | Expr::Delegate { .. }
        )
    })
}

fn nodes(tree: &Expr) -> usize {
    1 + tree.children_iter().map(nodes).sum::<usize>()
}

fn states(tree: &Expr) -> usize {
    match tree {
        Expr::Literal { val, .. } => LITERAL_BYTE * val.len(),
        Expr::Any { .. } | Expr::GeneralNewline { .. } => OPEN_CLASS,
        Expr::Delegate { inner, .. } => class_states(inner),
        Expr::Repeat { child, lo, hi, .. } => {
            let copies = if *hi == usize::MAX { *lo } else { *hi.max(lo) };
            states(child).saturating_mul(copies.max(1)).saturating_add(1)
        }
        _ => tree.children_iter().map(states).fold(1, usize::saturating_add),
    }
}

fn class_states(class: &str) -> usize {
    let escapes = [r"\p", r"\P", r"\w", r"\W", r"\d", r"\D", r"\x{", r"\u", r"\U", "[:^"];
    let mut unicode_sets: usize = escapes.into_iter().map(|escape| class.matches(escape).count()).sum();
    // The case of `\S` is folded only between brackets.
    if class.starts_with('[') {
        unicode_sets += class.matches(r"\S").count();
    }
    unicode_sets += class.split('-').skip(1).filter(|end| end.starts_with(|last: char| !last.is_ascii())).count();
    let is_open = class.starts_with("[^") || class.contains(r"\s") || class.contains(r"\S");
    let non_ascii_bytes = class.bytes().filter(|byte| !byte.is_ascii()).count();
    let plain = if is_open { OPEN_CLASS } else { ASCII_CLASS };
    plain + class.len() / 16 + LITERAL_BYTE * non_ascii_bytes + UNICODE_CLASS * unicode_sets
}
