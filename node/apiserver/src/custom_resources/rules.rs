//! CEL validation rules (`x-kubernetes-validations`).
//!
//! A transition rule, which uses `oldSelf`, runs only if the value has a previous one. Any other
//! rule ratchets: it does not run for a value that an update leaves unchanged.

use std::sync::{Arc, OnceLock};

use quorate_objects::schema::MAX_FIELD_ERRORS;
use serde_json::Value;

use super::{
    formats,
    path::Path,
    schema::Schema,
    validate::{quote, type_name},
};
use crate::{
    cel::{self, Budget, CompileError, EvaluationError, Program},
    errors::{FieldError, truncate},
};

const SELF: &str = "self";
const OLD_SELF: &str = "oldSelf";

/// Maximum length of a computed message in bytes, as in Kubernetes.
const MAX_MESSAGE: usize = 5 << 10;

/// The values of a rule's `reason`, each with the phrase that starts its errors.
const REASONS: [(&str, &str); 4] = [
    ("FieldValueInvalid", "Invalid value"),
    ("FieldValueForbidden", "Forbidden"),
    ("FieldValueRequired", "Required value"),
    ("FieldValueDuplicate", "Duplicate value"),
];

/// One entry of `x-kubernetes-validations`.
#[derive(Debug)]
pub(super) struct Rule {
    source: Value,
    /// The program, and whether it is a transition rule.
    compiled: OnceLock<Result<(Program, bool), CompileError>>,
}

fn compile(expression: &str) -> Result<Program, CompileError> {
    Program::compile(expression, &[SELF, OLD_SELF])
}

impl Rule {
    pub(super) fn new(source: &Value) -> Self {
        Self { source: source.clone(), compiled: OnceLock::new() }
    }

    fn text(&self, field: &str) -> Option<&str> {
        self.source[field].as_str().map(str::trim).filter(|text| !text.is_empty())
    }

    fn compiled(&self) -> &Result<(Program, bool), CompileError> {
        self.compiled.get_or_init(|| {
            let program = compile(self.text("rule").unwrap_or_default())?;
            let is_transition = !program.selections(OLD_SELF).is_empty();
            Ok((program, is_transition))
        })
    }

    fn has_optional_old_self(&self) -> bool {
        self.source["optionalOldSelf"] == true
    }

    /// Validates the rule itself, which is at `path` and applies to values of `schema`. Values
    /// inside a list have a previous value only if `is_correlatable`.
    pub(super) fn check_definition(
        &self,
        schema: &Schema,
        path: &Path<'_>,
        is_correlatable: bool,
        errors: &mut Vec<FieldError>,
    ) {
        let mut report = |field: &str, message: &str| {
            errors.push(path.field(field).error(format!("Invalid value: {}: {message}", quote(&self.source[field]))));
        };
        for field in
            ["rule", "messageExpression"].into_iter().filter(|field| *field == "rule" || self.text(field).is_some())
        {
            match compile(self.text(field).unwrap_or_default()) {
                Err(error) => report(field, &format!("compilation failed: {error}")),
                Ok(program) => {
                    let selections = [SELF, OLD_SELF].into_iter().flat_map(|variable| program.selections(variable));
                    if let Some(name) = selections.into_iter().find_map(|fields| schema.undefined_field(&fields)) {
                        report(field, &format!("compilation failed: undefined field '{}'", truncate(name)));
                    }
                }
            }
        }
        match self.compiled() {
            Ok((_, true)) if !is_correlatable => {
                report("rule", "oldSelf cannot be used inside a list that is not of type `map`");
            }
            Ok((_, false)) if self.has_optional_old_self() => {
                report("optionalOldSelf", "may not be set if oldSelf is not used in rule");
            }
            _ => {}
        }
        if self.text("message").is_some_and(|message| message.contains('\n')) {
            report("message", "must not contain line breaks");
        }
        if self.text("reason").is_some_and(|reason| REASONS.iter().all(|(known, _)| *known != reason)) {
            report("reason", &format!("must be one of {}", REASONS.map(|(name, _)| name).join(", ")));
        }
        if self.text("fieldPath").is_some_and(|path| !path.starts_with(['.', '['])) {
            report("fieldPath", "must be a relative path such as `.replicas`");
        }
    }

    /// Runs the rule, and returns the error if it does not hold.
    fn evaluate(
        &self,
        program: &Program,
        variables: &[(&str, cel::Value)],
        (path, value): (&Path<'_>, &Value),
        budget: &mut Budget,
    ) -> Result<Option<FieldError>, EvaluationError> {
        let rule = truncate(self.text("rule").unwrap_or_default());
        let problem = match program.evaluate(variables, budget) {
            Ok(cel::Value::Bool(true)) => return Ok(None),
            Ok(cel::Value::Bool(false)) => None,
            Ok(_) => Some("the result is not a bool".to_owned()),
            Err(EvaluationError::Failed(message)) => Some(message),
            Err(error @ EvaluationError::CostLimit) => {
                return Err(EvaluationError::Failed(format!("{error} by the rule: {rule}")));
            }
        };
        if let Some(problem) = problem {
            let name = self.text("message").unwrap_or(&rule);
            return Ok(Some(
                path.error(format!("Invalid value: {:?}: {problem} evaluating rule: {name}", type_name(value))),
            ));
        }
        // As in Kubernetes, an unusable `messageExpression` falls back to the fixed message.
        let computed =
            self.text("messageExpression").and_then(|source| compile(source).ok()?.evaluate(variables, budget).ok());
        let message = match (&computed, self.text("message")) {
            (Some(cel::Value::String(text)), _)
                if !text.trim().is_empty() && text.len() <= MAX_MESSAGE && !text.contains('\n') =>
            {
                text.trim().to_owned()
            }
            (_, Some(message)) => message.to_owned(),
            (_, None) => format!("failed rule: {rule}"),
        };
        let phrase = match REASONS[1..].iter().find(|(reason, _)| self.text("reason") == Some(reason)) {
            Some((_, phrase)) => (*phrase).to_owned(),
            None => format!("Invalid value: {:?}", type_name(value)),
        };
        let field =
            format!("{path}{}", self.text("fieldPath").unwrap_or_default().replace("['", "[").replace("']", "]"));
        Ok(Some(Path::Root(field.trim_start_matches('.')).error(format!("{phrase}: {message}"))))
    }
}

impl Schema {
    /// Runs the rules of this schema and of all below it. Fails if the cost limit is exceeded.
    pub(super) fn check_rules(
        &self,
        path: &Path<'_>,
        value: &Value,
        old: Option<&Value>,
        budget: &mut Budget,
        errors: &mut Vec<FieldError>,
    ) -> Result<(), EvaluationError> {
        if !self.has_rules || value.is_null() || errors.len() >= MAX_FIELD_ERRORS {
            return Ok(());
        }
        let old = old.filter(|old| !old.is_null());
        let is_unchanged = old == Some(value);
        let mut converted = None;
        for rule in &self.rules {
            budget.charge(1)?;
            let (program, is_transition) =
                rule.compiled().as_ref().map_err(|error| EvaluationError::Failed(error.to_string()))?;
            let applies = if *is_transition { old.is_some() || rule.has_optional_old_self() } else { !is_unchanged };
            if !applies || errors.len() >= MAX_FIELD_ERRORS {
                continue;
            }
            let (new, previous) = match &converted {
                Some(both) => both,
                None => &*converted
                    .insert((self.to_cel(value, budget)?, old.map(|old| self.to_cel(old, budget)).transpose()?)),
            };
            let previous =
                if rule.has_optional_old_self() { Some(cel::optional(previous.clone())) } else { previous.clone() };
            let variables: Vec<_> =
                [(SELF, new.clone())].into_iter().chain(previous.map(|old| (OLD_SELF, old))).collect();
            errors.extend(rule.evaluate(program, &variables, (path, value), budget)?);
        }
        drop(converted);
        match (value, self.item()) {
            (Value::Object(fields), _) => fields.iter().try_for_each(|(name, value)| {
                let path = if self.property(name).is_some() { path.field(name) } else { path.key(name) };
                let old = old.and_then(|old| old.get(name));
                self.field(name).map_or(Ok(()), |field| field.check_rules(&path, value, old, budget, errors))
            }),
            // The items of an unchanged list ratchet even if they cannot be correlated by key.
            (Value::Array(items), Some(schema)) => {
                self.correlate(items, old).enumerate().try_for_each(|(index, (item, old))| {
                    schema.check_rules(
                        &path.index(index),
                        item,
                        if is_unchanged { Some(item) } else { old },
                        budget,
                        errors,
                    )
                })
            }
            _ => Ok(()),
        }
    }

    /// Converts a value to the CEL type that this schema gives it.
    fn to_cel(&self, value: &Value, budget: &mut Budget) -> Result<cel::Value, EvaluationError> {
        budget.charge(1 + value.as_str().map_or(0, |text| text.len() / 100))?;
        let undeclared = Self::default();
        Ok(match value {
            Value::Object(fields) => {
                // A declared field that is `null` counts as absent.
                let present = fields.iter().filter(|(name, value)| !value.is_null() || self.property(name).is_none());
                let entries = present.map(|(name, value)| {
                    Ok((name.as_str(), self.field(name).unwrap_or(&undeclared).to_cel(value, budget)?))
                });
                cel::map(entries.collect::<Result<Vec<_>, EvaluationError>>()?)
            }
            Value::Array(items) => {
                let items = items.iter().map(|item| self.item().unwrap_or(&undeclared).to_cel(item, budget));
                cel::Value::List(Arc::new(items.collect::<Result<_, _>>()?))
            }
            Value::Number(number) if self.type_ == Some("number") => {
                cel::Value::Float(number.as_f64().unwrap_or_default())
            }
            Value::String(text) => {
                self.format().and_then(|format| formats::to_cel(format, text)).unwrap_or_else(|| cel::from_json(value))
            }
            _ => cel::from_json(value),
        })
    }

    /// Returns the first of a chain of selected fields that the schema does not declare.
    fn undefined_field<'a>(&self, fields: &[&'a str]) -> Option<&'a str> {
        let (first, rest) = fields.split_first()?;
        match self.field(first).or_else(|| self.field(&cel::unescape(first))) {
            Some(field) => field.undefined_field(rest),
            None => (self.type_.is_some() && !self.preserves_unknown_fields).then_some(first),
        }
    }
}
