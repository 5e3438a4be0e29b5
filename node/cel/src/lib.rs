//! The Common Expression Language (CEL) with Kubernetes' libraries, for expressions that users write.
//!
//! Values and most library functions come from `kube-cel`. Its parser and interpreter are not used,
//! because they have no cost limit and panic on some input, which would abort the node. Expressions
//! are not type-checked: a type error is reported when the expression runs.
//!
//! Invariant: compiling and evaluating never panic. The time and memory of an evaluation are
//! proportional to its cost, which is charged before the work is done.

pub mod device;
mod interpreter;
mod lexer;
mod library;
mod operations;
mod parser;
pub mod pattern;

use std::{collections::HashMap, sync::Arc};

pub use kube_cel::cel::Value;
use kube_cel::cel::objects::{Key, OptionalValue};
use thiserror::Error;

pub use self::library::{duration, timestamp};
use self::{
    interpreter::Interpreter,
    parser::{Access, Expression, Operation},
};

/// Maximum cost of one evaluation, as in Kubernetes. One unit is one operation, one item of a list
/// or map, or ten bytes of a string.
const MAX_EXPRESSION_COST: usize = 1_000_000;

/// Maximum cost of all evaluations for one object, as in Kubernetes.
const MAX_TOTAL_COST: usize = 10_000_000;

/// Maximum number of characters of user input quoted in a message.
const MAX_QUOTED_CHARS: usize = 128;

/// The variables of the expressions in admission webhooks and policies.
pub const ADMISSION_VARIABLES: &[&str] = &["object", "oldObject", "request", "params", "namespaceObject", "variables"];

/// A compiled expression.
#[derive(Debug)]
pub struct Program(Expression);

/// The reason why an expression does not compile.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message} at offset {offset}")]
pub struct CompileError {
    message: String,
    /// The position in the source, in bytes.
    offset: usize,
}

/// The reason why an expression has no value.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EvaluationError {
    /// The evaluation was stopped because it is too expensive.
    #[error("the cost limit of {MAX_EXPRESSION_COST} per expression or {MAX_TOTAL_COST} per object was exceeded")]
    CostLimit,
    /// An operation failed, for the given reason.
    #[error("{0}")]
    Failed(String),
}

/// The cost that evaluations may still incur.
#[derive(Debug)]
pub struct Budget(usize);

impl Default for Budget {
    /// Returns the budget for one object.
    fn default() -> Self {
        Self(MAX_TOTAL_COST)
    }
}

impl Budget {
    /// Returns the cost that has been deducted from the budget for one object.
    #[must_use]
    pub const fn spent(&self) -> usize {
        MAX_TOTAL_COST - self.0
    }

    /// Deducts a cost. Fails, and exhausts the budget, if less is left.
    pub fn charge(&mut self, cost: usize) -> Result<(), EvaluationError> {
        let left = self.0.checked_sub(cost);
        self.0 = left.unwrap_or_default();
        left.map(drop).ok_or(EvaluationError::CostLimit)
    }
}

impl Program {
    /// Compiles an expression that may use the given variables.
    pub fn compile(source: &str, variables: &[&str]) -> Result<Self, CompileError> {
        parser::parse(source, variables).map(Self)
    }

    /// Evaluates the expression and deducts its cost from `budget`.
    pub fn evaluate(&self, variables: &[(&str, Value)], budget: &mut Budget) -> Result<Value, EvaluationError> {
        self.evaluate_with(variables, &[], budget)
    }

    /// Like [`Self::evaluate`], but a missing key of one of `open_maps` yields an empty map.
    fn evaluate_with(
        &self,
        variables: &[(&str, Value)],
        open_maps: &[Value],
        budget: &mut Budget,
    ) -> Result<Value, EvaluationError> {
        let allowance = budget.0.min(MAX_EXPRESSION_COST);
        let mut interpreter = Interpreter { variables: variables.to_vec(), open_maps, budget: Budget(allowance) };
        let result = interpreter.evaluate(&self.0);
        budget.0 -= allowance - interpreter.budget.0;
        result
    }

    /// Returns the field names that follow each use of a variable: `["spec", "replicas"]` for
    /// `self.spec.replicas`. The result is empty if the variable is not used.
    pub fn selections(&self, variable: &str) -> Vec<Vec<&str>> {
        let (mut found, mut pending) = (Vec::new(), vec![&self.0]);
        while let Some(mut expression) = pending.pop() {
            let mut fields = Vec::new();
            while let (Operation::Select(field, Access::Plain | Access::Optional | Access::Presence), [operand]) =
                (&expression.operation, &*expression.operands)
            {
                fields.insert(0, field.as_str());
                expression = operand;
            }
            match &expression.operation {
                Operation::Variable(name) if name == variable => found.push(fields),
                // The macro's own variable hides the outer one.
                Operation::Macro(_, names) if names.iter().any(|name| name == variable) => {
                    pending.extend(expression.operands.first());
                }
                _ => pending.extend(&expression.operands),
            }
        }
        found
    }
}

/// Converts a JSON value. Whole numbers become `int`.
pub fn from_json(value: &serde_json::Value) -> Value {
    use serde_json::Value as Json;
    match value {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Bool(*flag),
        Json::Number(number) => {
            number.as_i64().map_or_else(|| Value::Float(number.as_f64().unwrap_or_default()), Value::Int)
        }
        Json::String(text) => text.as_str().into(),
        Json::Array(items) => Value::List(Arc::new(items.iter().map(from_json).collect())),
        Json::Object(fields) => map(fields.iter().map(|(name, value)| (name.as_str(), from_json(value)))),
    }
}

/// Builds a map with string keys.
pub fn map<'a>(entries: impl IntoIterator<Item = (&'a str, Value)>) -> Value {
    entries.into_iter().map(|(name, value)| (Key::from(name), value)).collect::<HashMap<_, _>>().into()
}

/// Builds a value of CEL's optional type.
pub fn optional(value: Option<Value>) -> Value {
    Value::Opaque(Arc::new(value.map_or_else(OptionalValue::none, OptionalValue::of)))
}

/// Returns the property name that a CEL field name stands for. Kubernetes escapes reserved words as
/// `__namespace__`, and the characters that an identifier cannot have as `__dash__` and so on.
pub fn unescape(field: &str) -> String {
    const ESCAPES: [(&str, &str); 4] =
        [("__dash__", "-"), ("__dot__", "."), ("__slash__", "/"), ("__underscores__", "__")];
    let unescaped = ESCAPES.iter().fold(field.to_owned(), |name, (escape, text)| name.replace(escape, text));
    let keyword = field.strip_prefix("__").and_then(|rest| rest.strip_suffix("__")).filter(|_| unescaped == field);
    keyword.map_or(unescaped, str::to_owned)
}

/// Truncates user input for quoting in a message.
fn truncate(text: &str) -> String {
    match text.char_indices().nth(MAX_QUOTED_CHARS) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests;
