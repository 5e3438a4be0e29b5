//! The errors of compiling and evaluating an expression.

use thiserror::Error;

use super::limits::{MAX_EXPRESSION_COST, MAX_TOTAL_COST};

/// The reason why an expression does not compile.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
#[error("{message} at offset {offset}")]
pub struct CompileError {
    pub(super) message: String,
    /// The position in the source, in bytes.
    pub(super) offset: usize,
}

/// The reason why an expression has no value.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum EvaluationError {
    /// The evaluation was stopped because it is too expensive.
    #[error("call cost exceeds limit of {MAX_EXPRESSION_COST} per expression or {MAX_TOTAL_COST} per object")]
    CostLimit,
    /// An operation failed, for the given reason.
    #[error("{0}")]
    Failed(String),
}
