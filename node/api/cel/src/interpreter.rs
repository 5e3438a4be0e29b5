//! The CEL interpreter: evaluates a syntax tree and meters its cost.
//!
//! Values share their parts, so a small expression can build a huge one. Every operation that
//! builds or traverses a value is therefore charged for the value's full size.

use std::{cmp::Ordering, collections::HashMap, sync::Arc};

use kube_cel::cel::{
    Value,
    objects::{Key, Map},
};
use quorate_objects::quoting::truncate;

use super::{
    budget::Budget,
    error::EvaluationError,
    operations::{Evaluated, arithmetic, as_optional, compare, entries, failure, no_overload, type_name},
    parser::{Access, Expression, Macro, Operation},
    value::{self, optional, unescape},
};

/// The state of one evaluation.
pub(super) struct Interpreter<'a> {
    /// The variables in scope. A later one hides an earlier one with the same name.
    pub(super) variables: Vec<(&'a str, Value)>,
    /// The maps, by identity, in which a missing key yields an empty map.
    pub(super) open_maps: &'a [Value],
    pub(super) budget: Budget,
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
            (Macro::Bind, _) => return self.bind(names, &(Value::Null, range.clone()), |inner| inner.evaluate(body)),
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
        let empty: Value;
        let found = match (content.unwrap_or(Some(operand)), key) {
            (Some(Value::Map(map)), _) if self.is_open(map) => {
                empty = value::map([]);
                map.get(&to_key(key)?).or(Some(&empty))
            }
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

    fn is_open(&self, map: &Map) -> bool {
        self.open_maps.iter().any(|open| matches!(open, Value::Map(open) if Arc::ptr_eq(&open.map, &map.map)))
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
