//! Path-based validation of objects without a typed view.
//!
//! The schema has already checked the types. Every rule except [`Field::required`] accepts a field
//! that is not set.

use std::{cell::RefCell, collections::BTreeSet, fmt::Display, ops::RangeInclusive};

use quorate_objects::{k8s::apimachinery::pkg::apis::meta::v1::LabelSelector, object::Object};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::{SyntaxError, UnionReasons, rules};
use crate::errors::{FieldError, FieldReason, truncate};

/// A field of the object under validation, which may be absent.
#[derive(Clone)]
pub(crate) struct Field<'a> {
    path: String,
    value: Option<&'a Value>,
    children: Option<&'a Map<String, Value>>,
    errors: &'a RefCell<Vec<FieldError>>,
    /// Replaces the reason of each rule. See [`Field::reported_as`].
    reason: Option<FieldReason>,
}

/// Runs `validate` on the root of an object.
pub(crate) fn check(object: &Object, errors: &mut Vec<FieldError>, validate: impl FnOnce(&Field<'_>)) {
    let found = RefCell::default();
    validate(&Field {
        path: String::new(),
        value: None,
        children: Some(object.as_map()),
        errors: &found,
        reason: None,
    });
    errors.append(&mut found.borrow_mut());
}

impl<'a> Field<'a> {
    fn child(&self, path: String, value: Option<&'a Value>) -> Self {
        Self { path, value, children: value.and_then(Value::as_object), errors: self.errors, reason: None }
    }

    /// Returns the field at a dotted path below this one.
    pub(crate) fn get(&self, path: &str) -> Self {
        let mut names = path.split('.');
        let first = names.next().and_then(|name| self.children?.get(name));
        let value = names.fold(first, |value, name| value?.get(name));
        self.child(if self.path.is_empty() { path.to_owned() } else { format!("{}.{path}", self.path) }, value)
    }

    /// Returns the items of the list at a dotted path.
    pub(crate) fn each(&self, path: &str) -> Vec<Self> {
        let list = self.get(path);
        let items = list.value.and_then(Value::as_array).into_iter().flatten().enumerate();
        items.map(|(index, item)| list.child(format!("{}[{index}]", list.path), Some(item))).collect()
    }

    /// Returns the keys and values of the map at a dotted path.
    pub(crate) fn entries(&self, path: &str) -> Vec<(&'a str, Self)> {
        let map = self.get(path);
        let mut entries = Vec::new();
        for (key, value) in map.children.into_iter().flatten() {
            entries.push((key.as_str(), map.child(format!("{}[{}]", map.path, truncate(key)), Some(value))));
        }
        entries
    }

    /// Returns the field's value unless it is `null`.
    pub(crate) fn json(&self) -> Option<&'a Value> {
        self.value.filter(|value| !value.is_null())
    }

    /// Returns whether the field has a value other than `null`, `""` and `[]`.
    pub(crate) fn is_set(&self) -> bool {
        self.value.is_some_and(|value| !value.is_null() && value != "" && !value.as_array().is_some_and(Vec::is_empty))
    }

    /// Returns the value of a string, even if it is empty.
    pub(crate) fn string(&self) -> Option<&'a str> {
        self.value?.as_str()
    }

    /// Returns the value of a string that is not empty.
    pub(crate) fn text(&self) -> Option<&'a str> {
        self.string().filter(|text| !text.is_empty())
    }

    pub(crate) fn is_true(&self) -> bool {
        self.value == Some(&Value::Bool(true))
    }

    pub(crate) fn number(&self) -> Option<i64> {
        self.value?.as_i64()
    }

    /// Returns this field with one reason for all its errors. That is for the places in which
    /// Kubernetes does not give a rule's usual reason.
    pub(crate) fn reported_as(&self, reason: FieldReason) -> Self {
        Self { reason: Some(reason), ..self.clone() }
    }

    /// Reports an error. `sentence` follows the field's path.
    pub(crate) fn error(&self, reason: FieldReason, sentence: impl Display) {
        self.errors.borrow_mut().push(FieldError::new(self.reason.unwrap_or(reason), &self.path, sentence));
    }

    /// Reports a name that occurs twice.
    pub(crate) fn duplicate(&self, name: &str) {
        self.errors.borrow_mut().push(FieldError::duplicate(&self.path, name));
    }

    pub(crate) fn required(&self) -> &Self {
        if !self.is_set() {
            self.error(FieldReason::Required, "is required");
        }
        self
    }

    /// Rejects any value. `circumstance` completes "must not be set".
    pub(crate) fn forbidden(&self, circumstance: &str) {
        if self.is_set() {
            self.error(FieldReason::Forbidden, format!("must not be set {circumstance}"));
        }
    }

    /// Checks that a string is one of an enumeration. An empty string counts as unset.
    pub(crate) fn one_of(&self, known: &[&str]) {
        if self.is_set() {
            self.strictly_one_of(known);
        }
    }

    /// Like [`Self::one_of`], but rejects an empty string.
    pub(crate) fn strictly_one_of(&self, known: &[&str]) {
        let reason = self.reason.unwrap_or(FieldReason::NotSupported);
        rules::one_of_as(reason, &self.path, self.string(), known, &mut self.errors.borrow_mut());
    }

    /// Validates a string with a function such as those in [`names`](super::names).
    pub(crate) fn syntax(&self, validate: impl FnOnce(&str) -> Result<(), SyntaxError>) {
        rules::syntax(&self.path, self.text(), validate, &mut self.errors.borrow_mut());
    }

    pub(crate) fn between(&self, range: RangeInclusive<i64>) {
        if let Some(number) = self.number().filter(|number| !range.contains(number)) {
            self.error(
                FieldReason::Invalid,
                format!("must be between {} and {}, not {number}", range.start(), range.end()),
            );
        }
    }

    pub(crate) fn at_least(&self, minimum: i64) {
        if let Some(number) = self.number().filter(|number| *number < minimum) {
            self.error(FieldReason::Invalid, format!("must be at least {minimum}, not {number}"));
        }
    }

    /// Limits the items of a list or the bytes of a string.
    pub(crate) fn max_len(&self, limit: usize) {
        match self.value {
            Some(Value::Array(items)) if items.len() > limit => {
                self.error(FieldReason::TooMany, format!("has {} items, at most {limit} are allowed", items.len()));
            }
            Some(Value::String(text)) if text.len() > limit => {
                self.error(FieldReason::TooLong, format!("has {} bytes, at most {limit} are allowed", text.len()));
            }
            _ => {}
        }
    }

    /// Checks that exactly one of the named children is set. A `false` counts as unset.
    pub(crate) fn exactly_one(&self, names: &[&str], reasons: UnionReasons) {
        let is_set = |name| self.get(name).is_set() && self.get(name).value != Some(&Value::Bool(false));
        let fields: Vec<_> = names.iter().map(|name| (*name, is_set(name))).collect();
        if self.is_set() {
            rules::exactly_one(&self.path, &fields, reasons, &mut self.errors.borrow_mut());
        }
    }

    /// Checks that the items of the list at `path` differ in their field `key`.
    pub(crate) fn unique(&self, path: &str, key: &str) {
        let mut seen = BTreeSet::new();
        for field in self.each(path).iter().map(|item| item.get(key)) {
            let text = field.text().unwrap_or_default();
            if !seen.insert(text) {
                field.duplicate(text);
            }
        }
    }

    /// Validates a map of labels.
    pub(crate) fn labels(&self) {
        let labels = self.children.into_iter().flatten().filter_map(|(key, value)| Some((&**key, value.as_str()?)));
        super::labels(&self.path, labels, &mut self.errors.borrow_mut());
    }

    pub(crate) fn label_selector(&self) {
        self.typed(|path, selector: &LabelSelector, errors| rules::label_selector(path, Some(selector), errors));
    }

    /// Parses the field and passes it, with its path, to a rule for typed values.
    pub(crate) fn typed<T: DeserializeOwned>(&self, validate: impl FnOnce(&str, &T, &mut Vec<FieldError>)) {
        match self.value.map(T::deserialize) {
            Some(Ok(value)) => validate(&self.path, &value, &mut self.errors.borrow_mut()),
            Some(Err(error)) => self.error(FieldReason::Invalid, format!("is malformed: {error}")),
            None => {}
        }
    }
}
