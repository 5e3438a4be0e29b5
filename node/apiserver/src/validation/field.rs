//! Path-based validation of objects without a typed view.
//!
//! The schema has already checked the types. Every rule except [`Field::required`] accepts a field
//! that is not set.

use std::{cell::RefCell, collections::BTreeSet, ops::RangeInclusive};

use quorate_objects::{
    k8s::apimachinery::pkg::apis::meta::v1::LabelSelector, meta::selector::Selector, object::Object,
};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::rules;
use crate::errors::{FieldError, truncate};

/// A field of the object under validation, which may be absent.
pub(crate) struct Field<'a> {
    path: String,
    value: Option<&'a Value>,
    children: Option<&'a Map<String, Value>>,
    errors: &'a RefCell<Vec<FieldError>>,
}

/// Runs `validate` on the root of an object.
pub(crate) fn check(object: &Object, errors: &mut Vec<FieldError>, validate: impl FnOnce(&Field<'_>)) {
    let found = RefCell::default();
    validate(&Field { path: String::new(), value: None, children: Some(object.as_map()), errors: &found });
    errors.append(&mut found.borrow_mut());
}

impl<'a> Field<'a> {
    fn child(&self, path: String, value: Option<&'a Value>) -> Self {
        Self { path, value, children: value.and_then(Value::as_object), errors: self.errors }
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

    /// Returns whether the field has a value other than `null`, `""` and `[]`.
    pub(crate) fn is_set(&self) -> bool {
        self.value.is_some_and(|value| !value.is_null() && value != "" && !value.as_array().is_some_and(Vec::is_empty))
    }

    /// Returns the value of a string that is not empty.
    pub(crate) fn text(&self) -> Option<&'a str> {
        self.value?.as_str().filter(|text| !text.is_empty())
    }

    pub(crate) fn number(&self) -> Option<i64> {
        self.value?.as_i64()
    }

    pub(crate) fn error(&self, message: impl AsRef<str>) {
        self.errors.borrow_mut().push(FieldError::new(&self.path, message));
    }

    pub(crate) fn required(&self) -> &Self {
        if !self.is_set() {
            self.error("is required");
        }
        self
    }

    /// Rejects any value. `reason` completes "must not be set".
    pub(crate) fn forbidden(&self, reason: &str) {
        if self.is_set() {
            self.error(format!("must not be set {reason}"));
        }
    }

    pub(crate) fn one_of(&self, known: &[&str]) {
        rules::one_of(&self.path, self.text(), known, &mut self.errors.borrow_mut());
    }

    /// Validates a string with a function such as those in [`names`](super::names).
    pub(crate) fn syntax(&self, validate: impl FnOnce(&str) -> Result<(), String>) {
        if let Some(Err(message)) = self.text().map(validate) {
            self.error(message);
        }
    }

    pub(crate) fn between(&self, range: RangeInclusive<i64>) {
        if let Some(number) = self.number().filter(|number| !range.contains(number)) {
            self.error(format!("must be between {} and {}, not {number}", range.start(), range.end()));
        }
    }

    pub(crate) fn at_least(&self, minimum: i64) {
        if let Some(number) = self.number().filter(|number| *number < minimum) {
            self.error(format!("must be at least {minimum}, not {number}"));
        }
    }

    /// Limits the items of a list or the bytes of a string.
    pub(crate) fn max_len(&self, limit: usize) {
        let (length, unit) = match self.value {
            Some(Value::Array(items)) => (items.len(), "items"),
            Some(Value::String(text)) => (text.len(), "bytes"),
            _ => return,
        };
        if length > limit {
            self.error(format!("has {length} {unit}, at most {limit} are allowed"));
        }
    }

    /// Checks that exactly one of the named children is set. A `false` counts as unset.
    pub(crate) fn exactly_one(&self, names: &[&str]) {
        let is_set = |name| self.get(name).is_set() && self.get(name).value != Some(&Value::Bool(false));
        let fields: Vec<_> = names.iter().map(|name| (*name, is_set(name))).collect();
        if self.is_set() {
            rules::exactly_one(&self.path, &fields, &mut self.errors.borrow_mut());
        }
    }

    /// Checks that the items of the list at `path` differ in their field `key`.
    pub(crate) fn unique(&self, path: &str, key: &str) {
        let mut seen = BTreeSet::new();
        for field in self.each(path).iter().map(|item| item.get(key)) {
            let text = field.text().unwrap_or_default();
            if !seen.insert(text) {
                field.error(format!("`{}` is used twice", truncate(text)));
            }
        }
    }

    /// Validates a map of labels.
    pub(crate) fn labels(&self) {
        let labels = self.children.into_iter().flatten().filter_map(|(key, value)| Some((&**key, value.as_str()?)));
        super::labels(&self.path, labels, &mut self.errors.borrow_mut());
    }

    pub(crate) fn label_selector(&self) {
        self.typed(|path, selector: &LabelSelector, errors| {
            if let Err(error) = Selector::from_label_selector(selector) {
                errors.push(FieldError::new(path, format!("is not a valid selector: {error}")));
            }
        });
    }

    /// Parses the field and passes it, with its path, to a rule for typed values.
    pub(crate) fn typed<T: DeserializeOwned>(&self, validate: impl FnOnce(&str, &T, &mut Vec<FieldError>)) {
        match self.value.map(T::deserialize) {
            Some(Ok(value)) => validate(&self.path, &value, &mut self.errors.borrow_mut()),
            Some(Err(error)) => self.error(format!("is malformed: {error}")),
            None => {}
        }
    }
}
