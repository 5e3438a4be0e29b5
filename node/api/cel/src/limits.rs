//! The cost limits of evaluations.

/// Maximum cost of one evaluation of a rule, as in Kubernetes. One unit is one operation, one item of a list or map, or
/// ten bytes of a string.
/// Manual: limits/custom-resources
pub(super) const MAX_EXPRESSION_COST: usize = 1_000_000;

/// Maximum cost of validating one object, as in Kubernetes. It includes the checks of the schema's keywords.
/// Manual: limits/custom-resources
pub(super) const MAX_TOTAL_COST: usize = 10_000_000;
