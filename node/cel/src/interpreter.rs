//! The CEL interpreter: evaluates a syntax tree and meters its cost.
//!
//! Values share their parts, so a small expression can build a huge one. Every operation that
//! builds or traverses a value is therefore charged for the value's full size.

use std::{cmp::Ordering, collections::HashMap, sync::Arc};

use kube_cel::cel::objects::{Key, Map, OptionalValue};

use super::{
    Budget, EvaluationError, Value, optional,
    parser::{Access, Expression, Macro, Operation},
    truncate, unescape,
};

/// Maximum nesting of a value. It exceeds that of any JSON document that the server parses.
const MAX_DEPTH: usize = 160;

pub(super) type Evaluated = Result<Value, EvaluationError>;

/// The state of one evaluation.
pub(super) struct Interpreter<'a> {
    /// The variables in scope. A later one hides an earlier one with the same name.
    pub(super) variables: Vec<(&'a str, Value)>,
    pub(super) budget: Budget,
}

pub(super) fn failure(message: impl Into<String>) -> EvaluationError {
    EvaluationError::Failed(message.into())
}

/// Returns the error for operands of the wrong types.
pub(super) fn no_overload<'a>(operation: &str, operands: impl IntoIterator<Item = &'a Value>) -> EvaluationError {
    let types: Vec<_> = operands.into_iter().map(type_name).collect();
    failure(format!("no such overload: `{operation}` applied to ({})", types.join(", ")))
}

/// Returns the name of a value's type.
pub(super) fn type_name(value: &Value) -> &str {
    match value {
        Value::List(_) => "list",
        Value::Map(_) => "map",
        // The library never returns a function, so this variant represents types.
        Value::Function(..) => "type",
        Value::Int(_) => "int",
        Value::UInt(_) => "uint",
        Value::Float(_) => "double",
        Value::String(_) => "string",
        Value::Bytes(_) => "bytes",
        Value::Bool(_) => "bool",
        Value::Duration(_) => "google.protobuf.Duration",
        Value::Timestamp(_) => "google.protobuf.Timestamp",
        Value::Opaque(opaque) => opaque.runtime_type_name(),
        Value::Null => "null_type",
    }
}

/// Returns the content of an optional, or `None` if the value has another type.
pub(super) fn as_optional(value: &Value) -> Option<Option<&Value>> {
    let Value::Opaque(opaque) = value else { return None };
    opaque.downcast_ref::<OptionalValue>().map(OptionalValue::value)
}

/// Returns the entries of a map in key order, so that results do not depend on hashing.
fn entries(map: &Map) -> Vec<(&Key, &Value)> {
    let mut entries = Vec::from_iter(&*map.map);
    entries.sort_unstable_by_key(|(key, _)| *key);
    entries
}

/// Calls `visit` for a value and for everything in it. Fails if it is nested too deeply.
pub(super) fn traverse(
    value: &Value,
    depth: usize,
    visit: &mut impl FnMut(&Value) -> Result<(), EvaluationError>,
) -> Result<(), EvaluationError> {
    if depth > MAX_DEPTH {
        return Err(failure(format!("a value is nested more than {MAX_DEPTH} levels deep")));
    }
    visit(value)?;
    match value {
        Value::List(items) => items.iter().try_for_each(|item| traverse(item, depth + 1, visit)),
        Value::Map(map) => entries(map).into_iter().try_for_each(|(key, item)| {
            visit(&key.into())?;
            traverse(item, depth + 1, visit)
        }),
        _ => as_optional(value).flatten().map_or(Ok(()), |content| traverse(content, depth + 1, visit)),
    }
}

impl Budget {
    /// Charges the size of a value, and returns it.
    pub(super) fn charge_size(&mut self, value: &Value) -> Result<usize, EvaluationError> {
        let before = self.0;
        traverse(value, 0, &mut |part| match part {
            Value::String(text) => self.charge(1 + text.len() / 10),
            Value::Bytes(bytes) => self.charge(1 + bytes.len() / 10),
            _ => self.charge(1),
        })?;
        Ok(before - self.0)
    }
}

impl<'a> Interpreter<'a> {
    pub(super) fn evaluate(&mut self, Expression { operation, operands, .. }: &'a Expression) -> Evaluated {
        self.budget.charge(1)?;
        match (operation, operands.as_slice()) {
            (Operation::Literal(value), _) => Ok(value.clone()),
            (Operation::Variable(name), _) => {
                let found = self.variables.iter().rev().find(|(declared, _)| declared == name);
                found.map(|(_, value)| value.clone()).ok_or_else(|| failure(format!("`{name}` has no value")))
            }
            (Operation::Operator(symbol @ ("&&" | "||")), _) => {
                self.any_is(*symbol == "||", operands, |interpreter, operand| interpreter.condition(operand))
            }
            (Operation::Conditional, [condition, consequent, alternative]) => {
                let branch = if self.condition(condition)? { consequent } else { alternative };
                self.evaluate(branch)
            }
            (Operation::Macro(kind, names), [range, arguments @ ..]) => {
                let range = self.evaluate(range)?;
                self.expand(*kind, names, &range, arguments)
            }
            // The default of an optional is evaluated only if it is needed.
            (Operation::Call(function), [receiver, default]) if matches!(function.name, "or" | "orValue") => {
                let receiver = self.evaluate(receiver)?;
                match as_optional(&receiver).ok_or_else(|| no_overload(function.name, [&receiver]))? {
                    Some(content) => Ok(if function.name == "or" { &receiver } else { content }.clone()),
                    None => self.evaluate(default),
                }
            }
            _ => {
                let mut values = Vec::with_capacity(operands.len());
                for operand in operands {
                    values.push(self.evaluate(operand)?);
                }
                self.apply(operation, &values)
            }
        }
    }

    fn condition(&mut self, expression: &'a Expression) -> Result<bool, EvaluationError> {
        match self.evaluate(expression)? {
            Value::Bool(flag) => Ok(flag),
            other => Err(failure(format!("no such overload: expected bool, found {}", type_name(&other)))),
        }
    }

    /// Returns `decisive` if any item tests as that, even if others fail. Otherwise returns the
    /// first failure, or the opposite of `decisive`.
    fn any_is<Item>(
        &mut self,
        decisive: bool,
        items: impl IntoIterator<Item = Item>,
        test: impl Fn(&mut Self, Item) -> Result<bool, EvaluationError>,
    ) -> Evaluated {
        let mut result = Ok(Value::Bool(!decisive));
        for item in items {
            match test(self, item) {
                Ok(flag) if flag == decisive => return Ok(Value::Bool(decisive)),
                Ok(_) => {}
                Err(EvaluationError::CostLimit) => return Err(EvaluationError::CostLimit),
                Err(error) => result = result.and(Err(error)),
            }
        }
        result
    }

    /// Runs `body` with a macro's variables bound. A single variable gets the second value.
    fn bind<Output>(
        &mut self,
        names: &'a [String],
        (key, item): &(Value, Value),
        body: impl FnOnce(&mut Self) -> Output,
    ) -> Output {
        let outer = self.variables.len();
        self.variables.extend(names.iter().rev().map(String::as_str).zip([item.clone(), key.clone()]));
        let output = body(self);
        self.variables.truncate(outer);
        output
    }

    fn expand(&mut self, kind: Macro, names: &'a [String], range: &Value, arguments: &'a [Expression]) -> Evaluated {
        let Some((body, filter)) = arguments.split_last() else { return Err(failure("a macro has no body")) };
        let bindings: Vec<(Value, Value)> = match (kind, range) {
            (Macro::OptionalMap | Macro::OptionalFlatMap, _) => {
                let content = as_optional(range).ok_or_else(|| no_overload("optMap", [range]))?;
                let Some(content) = content else { return Ok(range.clone()) };
                let mapped = self.bind(names, &(Value::Null, content.clone()), |inner| inner.evaluate(body))?;
                return self.built(if kind == Macro::OptionalMap { optional(Some(mapped)) } else { mapped });
            }
            (_, Value::List(items)) => (0..).map(Value::Int).zip(items.iter().cloned()).collect(),
            (_, Value::Map(map)) => {
                let binding = |(key, item): (&Key, &Value)| {
                    (key.into(), if names.len() == 1 { key.into() } else { item.clone() })
                };
                entries(map).into_iter().map(binding).collect()
            }
            _ => return Err(failure(format!("no such overload: cannot iterate over {}", type_name(range)))),
        };
        self.budget.charge(bindings.len())?;
        if matches!(kind, Macro::All | Macro::Exists) {
            let test = |outer: &mut Self, binding| outer.bind(names, binding, |inner| inner.condition(body));
            return self.any_is(kind == Macro::Exists, &bindings, test);
        }
        let transforms = matches!(kind, Macro::Map | Macro::TransformMap);
        let filter = if transforms { filter.first() } else { Some(body) };
        let mut results = Vec::new();
        for binding in &bindings {
            self.bind(names, binding, |inner| {
                if filter.map_or(Ok(true), |filter| inner.condition(filter))? {
                    results.extend((kind == Macro::TransformMap).then(|| binding.0.clone()));
                    results.push(if transforms { inner.evaluate(body)? } else { binding.1.clone() });
                }
                Ok(())
            })?;
        }
        match kind {
            Macro::ExistsOne => Ok(Value::Bool(results.len() == 1)),
            Macro::TransformMap => self.built(build_map(&results, &[])?),
            Macro::Map => self.built(Value::List(Arc::new(results))),
            _ => Ok(Value::List(Arc::new(results))),
        }
    }

    /// Charges for a new value.
    fn built(&mut self, value: Value) -> Evaluated {
        self.budget.charge_size(&value).map(|_| value)
    }

    /// Applies an operation whose operands are all evaluated.
    fn apply(&mut self, operation: &Operation, values: &[Value]) -> Evaluated {
        match (operation, values) {
            (Operation::Select(field, access), [operand]) => {
                let is_escaped = |map: &Map| field.contains("__") && !map.map.contains_key(&Key::from(field.as_str()));
                let key = match as_optional(operand).flatten().unwrap_or(operand) {
                    Value::Map(map) if is_escaped(map) => unescape(field),
                    _ => field.clone(),
                };
                self.look_up(operand, &key.into(), *access)
            }
            (Operation::Index(access), [operand, key]) => self.look_up(operand, key, *access),
            (Operation::List(flags), _) => {
                let items = values.iter().zip(flags).filter_map(|(item, flag)| present(item, *flag).transpose());
                self.built(Value::List(Arc::new(items.collect::<Result<_, _>>()?)))
            }
            (Operation::Map(flags), _) => self.built(build_map(values, flags)?),
            (Operation::Call(function), _) => function.call(values, &mut self.budget),
            (Operation::Operator("!"), [Value::Bool(flag)]) => Ok(Value::Bool(!flag)),
            (Operation::Operator("-"), [Value::Float(number)]) => Ok(Value::Float(-number)),
            (Operation::Operator("-"), [number @ Value::Int(_)]) => arithmetic("-", &Value::Int(0), number),
            (Operation::Operator(symbol), [left, right]) => self.binary(symbol, left, right),
            (Operation::Operator(symbol), _) => Err(no_overload(symbol, values)),
            _ => Err(failure("an operation has the wrong number of operands")),
        }
    }

    fn look_up(&mut self, operand: &Value, key: &Value, access: Access) -> Evaluated {
        self.budget.charge_size(key)?;
        let content = as_optional(operand);
        let found = match (content.unwrap_or(Some(operand)), key) {
            (Some(Value::Map(map)), _) => map.get(&to_key(key)?),
            (Some(Value::List(items)), Value::Int(index)) => usize::try_from(*index).ok().and_then(|at| items.get(at)),
            (Some(Value::List(items)), Value::UInt(index)) => usize::try_from(*index).ok().and_then(|at| items.get(at)),
            (None, _) => None,
            (Some(Value::Null), _) if access != Access::Plain => None,
            _ => return Err(no_overload("[]", [operand, key])),
        };
        match access {
            Access::Presence => Ok(Value::Bool(found.is_some())),
            Access::Plain if content.is_none() => found.cloned().ok_or_else(|| match to_key(key) {
                Ok(key) => failure(format!("no such key: {}", truncate(&key.to_string()))),
                Err(error) => error,
            }),
            _ => Ok(optional(found.cloned())),
        }
    }

    fn binary(&mut self, symbol: &str, left: &Value, right: &Value) -> Evaluated {
        // A comparison with `null` is immediate, however large the other operand is.
        if !matches!(right, Value::Null) {
            self.budget.charge_size(left)?;
        }
        let flag = match (symbol, right) {
            ("==", _) => left == right,
            ("!=", _) => left != right,
            ("in", Value::Map(map)) => map.get(&to_key(left)?).is_some(),
            ("in", Value::List(items)) => self.budget.charge_size(right).map(|_| items.contains(left))?,
            ("<" | "<=" | ">" | ">=", _) => {
                let order = compare(left, right).ok_or_else(|| no_overload(symbol, [left, right]))?;
                symbol.contains(match order {
                    Ordering::Less => '<',
                    Ordering::Equal => '=',
                    Ordering::Greater => '>',
                })
            }
            _ => return self.budget.charge_size(right).and_then(|_| arithmetic(symbol, left, right)),
        };
        Ok(Value::Bool(flag))
    }
}

/// Orders two values, or returns `None` if their types have no common order.
pub(super) fn compare(left: &Value, right: &Value) -> Option<Ordering> {
    match (left, right) {
        (Value::Bytes(left), Value::Bytes(right)) => Some(left.cmp(right)),
        (Value::Null, _) => None,
        _ => left.partial_cmp(right),
    }
}

/// Applies an arithmetic operator, with overflow checks.
pub(super) fn arithmetic(symbol: &str, left: &Value, right: &Value) -> Evaluated {
    let (one, other) = (left.clone(), right.clone());
    let result = match (symbol, left, right) {
        ("+", Value::Bytes(left), Value::Bytes(right)) => Ok(Value::Bytes([&left[..], &right[..]].concat().into())),
        ("+", ..) => one + other,
        ("-", ..) => one - other,
        ("*", ..) => one * other,
        ("/", ..) => one / other,
        ("%", ..) => one % other,
        _ => return Err(no_overload(symbol, [left, right])),
    };
    result.map_err(|error| match error {
        kube_cel::cel::ExecutionError::UnsupportedBinaryOperator(..) => no_overload(symbol, [left, right]),
        other => failure(truncate(&other.to_string())),
    })
}

fn to_key(value: &Value) -> Result<Key, EvaluationError> {
    value.clone().try_into().map_err(|_| failure(format!("a {} cannot be a map key", type_name(value))))
}

/// Returns an item of a literal, or `None` if it is marked as optional and is empty.
fn present(value: &Value, is_optional: bool) -> Result<Option<Value>, EvaluationError> {
    if is_optional {
        Ok(as_optional(value).ok_or_else(|| no_overload("?", [value]))?.cloned())
    } else {
        Ok(Some(value.clone()))
    }
}

/// Builds a map from alternating keys and values. `optional` marks the optional entries.
fn build_map(values: &[Value], optional: &[bool]) -> Evaluated {
    let mut map = HashMap::new();
    for (index, [key, value]) in values.as_chunks().0.iter().enumerate() {
        if let Some(value) = present(value, optional.get(index) == Some(&true))? {
            map.insert(to_key(key)?, value);
        }
    }
    Ok(map.into())
}
