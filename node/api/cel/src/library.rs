//! The CEL functions: the standard ones, and Kubernetes' libraries for strings, lists, sets, regular
//! expressions, URLs, IP addresses, quantities, semantic versions and formats.
//!
//! Most are delegated to `kube-cel` after their cost is charged. The others are implemented here,
//! because `kube-cel` lacks them, or panics or allocates without bound on some arguments.

use std::{
    cmp::Ordering,
    ops::RangeInclusive,
    sync::{Arc, LazyLock},
};

use kube_cel::{
    KubeCelExt as _,
    cel::{
        Context, IdedExpr, Value,
        common::ast::{CallExpr, Expr},
        objects::Opaque,
    },
};
use quorate_objects::{meta::quantity::Quantity, quoting::truncate};

use super::{
    budget::Budget,
    error::EvaluationError,
    operations::{Evaluated, arithmetic, as_optional, compare, failure, no_overload, traverse, type_name},
    pattern::Pattern,
    value::optional,
};

/// The types that an expression can name.
const TYPES: [&str; 11] =
    ["bool", "bytes", "double", "int", "list", "map", "null_type", "optional_type", "string", "type", "uint"];

/// Maximum length of a duration in bytes. `kube-cel` adds up its parts without an overflow check.
const MAX_DURATION_LENGTH: usize = 64;

/// A function or method.
#[derive(Debug)]
pub(super) struct Function {
    pub(super) name: &'static str,
    /// The number of arguments, including the receiver of a method.
    pub(super) arity: RangeInclusive<usize>,
    style: Style,
}

/// The way in which a function is executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    /// It is implemented here.
    Native,
    /// It is a global function of `kube-cel`.
    Global,
    /// It is a method of `kube-cel`.
    Method,
}

/// The functions, grouped by style and by their least and greatest number of arguments.
const FUNCTIONS: &[(Style, usize, usize, &str)] = &[
    (Style::Native, 0, 0, "optional.none"),
    (Style::Native, 1, 1, "size type dyn bool sum sort first last lists.range hasValue value optional.of"),
    (Style::Native, 1, 1, "optional.ofNonZeroValue quantity isQuantity isInteger asInteger asApproximateFloat sign"),
    (Style::Native, 2, 2, "contains startsWith endsWith matches find or orValue add sub"),
    (Style::Native, 2, 3, "findAll"),
    (Style::Global, 0, 0, "format.dns1123Label format.dns1123Subdomain format.dns1035Label format.qualifiedName"),
    (Style::Global, 0, 0, "format.dns1123LabelPrefix format.dns1123SubdomainPrefix format.dns1035LabelPrefix"),
    (Style::Global, 0, 0, "format.labelValue format.uri format.uuid format.byte format.date format.datetime"),
    (Style::Global, 1, 1, "bytes duration timestamp url isURL isIP cidr isCIDR ip.isCanonical"),
    (Style::Global, 1, 1, "strings.quote format.named jsonpatch.escapeKey"),
    (Style::Global, 2, 2, "sets.contains sets.equivalent sets.intersects"),
    (Style::Method, 1, 1, "int uint double string lowerAscii upperAscii trim reverse isSorted min max distinct"),
    (Style::Method, 1, 1, "getFullYear getMonth getDayOfYear getDayOfMonth getDate getDayOfWeek"),
    (Style::Method, 1, 1, "getHours getMinutes getSeconds getMilliseconds major minor patch"),
    (
        Style::Method,
        1,
        1,
        "getScheme getHost getHostname getPort getEscapedPath getQuery ip family prefixLength masked",
    ),
    (Style::Method, 1, 1, "isLoopback isUnspecified isLinkLocalMulticast isLinkLocalUnicast isGlobalUnicast"),
    (Style::Method, 1, 2, "join flatten semver isSemver"),
    (Style::Method, 2, 2, "charAt format validate containsIP containsCIDR isGreaterThan isLessThan compareTo"),
    (Style::Method, 2, 3, "indexOf lastIndexOf split substring"),
    (Style::Method, 3, 3, "slice"),
    (Style::Method, 3, 4, "replace"),
];

/// A resource quantity, in billionths.
#[derive(Debug, PartialEq, Eq)]
struct Amount(i128);

impl Amount {
    const ONE: i128 = 1_000_000_000;
}

impl Opaque for Amount {
    fn runtime_type_name(&self) -> &str {
        "kubernetes.Quantity"
    }
}

/// Returns all functions.
pub(super) fn all() -> &'static [Function] {
    static ALL: LazyLock<Vec<Function>> = LazyLock::new(|| {
        let group = |&(style, least, most, names): &(Style, usize, usize, &'static str)| {
            names.split(' ').map(move |name| Function { name, arity: least..=most, style })
        };
        FUNCTIONS.iter().flat_map(group).collect()
    });
    &ALL
}

/// Looks up a function by name.
pub(super) fn find(name: &str) -> Option<&'static Function> {
    all().iter().find(|function| function.name == name)
}

/// Returns the type with the given name, as a value.
pub(super) fn type_named(name: &str) -> Option<Value> {
    TYPES.contains(&name).then(|| type_value(name))
}

fn type_value(name: &str) -> Value {
    Value::Function(name.to_owned().into(), None)
}

/// Parses a duration such as `1h30m`.
pub fn duration(text: &str) -> Option<Value> {
    // `kube-cel` ignores whatever follows the last unit.
    let is_complete = text == "0" || text.ends_with(['s', 'm', 'h']);
    let is_plain = text.chars().all(|letter| "0123456789.+-nuµsmh".contains(letter));
    (is_complete && is_plain && text.len() <= MAX_DURATION_LENGTH)
        .then(|| delegate("duration", Style::Global, &[text.replace('µ', "u").into()]).ok())?
}

/// Parses an RFC 3339 timestamp.
pub fn timestamp(text: &str) -> Option<Value> {
    delegate("timestamp", Style::Global, &[text.into()]).ok()
}

/// Parses a semantic version.
pub(super) fn semver(text: &str) -> Option<Value> {
    delegate("semver", Style::Method, &[text.into()]).ok()
}

/// Parses a resource quantity.
pub(super) fn quantity(text: &str) -> Option<Value> {
    parse_amount(text).map(amount)
}

impl Function {
    /// Charges the cost of a call and executes it.
    pub(super) fn call(&self, arguments: &[Value], budget: &mut Budget) -> Evaluated {
        let count = |length: usize| Ok(Value::Int(length.try_into().unwrap_or(i64::MAX)));
        // These do not traverse their argument.
        match (self.name, arguments) {
            ("size", [Value::List(items)]) => return count(items.len()),
            ("size", [Value::Map(map)]) => return count(map.map.len()),
            ("type", [value]) => return Ok(type_value(type_name(value))),
            ("dyn", [value]) => return Ok(value.clone()),
            ("hasValue" | "value", [value]) => {
                let content = as_optional(value).ok_or_else(|| no_overload(self.name, arguments))?;
                let content =
                    if self.name == "value" { content.cloned() } else { Some(Value::Bool(content.is_some())) };
                return content.ok_or_else(|| failure("optional.none() dereference"));
            }
            _ => {}
        }
        let sizes = arguments.iter().map(|argument| budget.charge_size(argument)).collect::<Result<Vec<_>, _>>()?;
        budget.charge(self.extra_cost(arguments, &sizes))?;
        let invalid = |text: &str| failure(format!("`{}` is not a valid {}", truncate(text), self.name));
        let result = match (self.name, arguments) {
            ("size", [Value::String(text)]) => count(text.chars().count()),
            ("size", [Value::Bytes(bytes)]) => count(bytes.len()),
            ("contains", [Value::String(text), Value::String(part)]) => Ok(Value::Bool(text.contains(&**part))),
            ("startsWith", [Value::String(text), Value::String(part)]) => Ok(Value::Bool(text.starts_with(&**part))),
            ("endsWith", [Value::String(text), Value::String(part)]) => Ok(Value::Bool(text.ends_with(&**part))),
            ("matches" | "find" | "findAll", [Value::String(text), Value::String(pattern), limit @ ..]) => {
                search(self.name, text, pattern, limit.first(), budget)
            }
            ("bool", [Value::String(text)]) => text.to_lowercase().parse().map(Value::Bool).map_err(|_| invalid(text)),
            ("duration", [Value::String(text)]) => duration(text).ok_or_else(|| invalid(text)),
            ("bool", [same @ Value::Bool(_)])
            | ("bytes", [same @ Value::Bytes(_)])
            | ("duration", [same @ Value::Duration(_)])
            | ("timestamp", [same @ Value::Timestamp(_)]) => Ok(same.clone()),
            ("int", [Value::Timestamp(time)]) => Ok(Value::Int(time.timestamp())),
            ("string", [Value::Bool(flag)]) => Ok(flag.to_string().into()),
            ("string", [Value::Duration(span)]) => {
                Ok(format!("{}s", span.num_seconds() as f64 + f64::from(span.subsec_nanos()) / 1e9).into())
            }
            ("optional.none", []) => Ok(optional(None)),
            ("optional.of", [value]) => Ok(optional(Some(value.clone()))),
            ("optional.ofNonZeroValue", [value]) => Ok(optional(Some(value.clone()).filter(|value| !value.is_zero()))),
            ("first", [Value::List(items)]) => Ok(optional(items.first().cloned())),
            ("last", [Value::List(items)]) => Ok(optional(items.last().cloned())),
            ("lists.range", [Value::Int(end)]) => Ok(Value::List(Arc::new((0..*end).map(Value::Int).collect()))),
            ("sum", [Value::List(items)]) => match items.split_first() {
                Some((Value::String(_) | Value::Bytes(_) | Value::List(_), _)) => Err(no_overload("sum", arguments)),
                Some((first, rest)) => rest.iter().try_fold(first.clone(), |sum, item| arithmetic("+", &sum, item)),
                None => Ok(Value::Int(0)),
            },
            ("sort", [Value::List(items)]) => sort(items),
            ("isQuantity", [Value::String(text)]) => Ok(Value::Bool(parse_amount(text).is_some())),
            ("quantity", [Value::String(text)]) => quantity(text).ok_or_else(|| invalid(text)),
            (_, [Value::Opaque(receiver), rest @ ..]) if let Some(Amount(own)) = receiver.downcast_ref() => {
                quantity_method(self.name, *own, rest).ok_or_else(|| no_overload(self.name, arguments))
            }
            ("validate", [_, Value::String(text)]) if !text.is_ascii() => {
                Ok(optional(Some(vec!["must consist of ASCII characters"].into())))
            }
            ("format", [Value::String(template), _]) if has_large_precision(template) => {
                Err(failure("a precision in a format string must have at most two digits"))
            }
            _ if self.style == Style::Native => Err(no_overload(self.name, arguments)),
            _ => delegate(self.name, self.style, arguments),
        }?;
        budget.charge_size(&result).map(|_| result)
    }

    /// Returns the cost of a call beyond the sizes of its arguments and its result.
    fn extra_cost(&self, arguments: &[Value], sizes: &[usize]) -> usize {
        let product = |one: usize, other: usize| {
            sizes.get(one).zip(sizes.get(other)).map_or(0, |(one, other)| one.saturating_mul(*other))
        };
        match (self.name, arguments) {
            ("lists.range", [Value::Int(end)]) => usize::try_from(*end).unwrap_or_default(),
            ("distinct", _) => product(0, 0),
            ("split" | "findAll", [Value::String(text), ..]) => text.len(),
            ("format", [Value::String(template), _]) => template.matches('%').count().saturating_mul(40),
            ("replace", [Value::String(text), Value::String(old), Value::String(new), ..]) => {
                text.matches(&**old).count().saturating_mul(new.len()) / 10
            }
            ("indexOf" | "lastIndexOf" | "join" | "sets.contains" | "sets.equivalent" | "sets.intersects", _) => {
                product(0, 1)
            }
            _ => 0,
        }
    }
}

/// Calls a function of `kube-cel`.
fn delegate(name: &str, style: Style, arguments: &[Value]) -> Evaluated {
    static LIBRARY: LazyLock<Context<'static>> = LazyLock::new(|| Context::default().with_all());
    let mut scope = LIBRARY.new_inner_scope();
    let mut variables = Vec::new();
    for (index, argument) in arguments.iter().enumerate() {
        traverse(argument, 0, &mut |part| match part {
            Value::Function(..) => Err(no_overload(name, arguments)),
            _ => Ok(()),
        })?;
        let variable = format!("argument{index}");
        scope.add_variable_from_value(variable.as_str(), argument.clone());
        variables.push(IdedExpr { id: 0, expr: Expr::Ident(variable) });
    }
    let target = (style == Style::Method && !variables.is_empty()).then(|| Box::new(variables.remove(0)));
    let call = Expr::Call(CallExpr { func_name: name.to_owned(), target, args: variables });
    scope.resolve(&IdedExpr { id: 0, expr: call }).map_err(|error| failure(truncate(&error.to_string())))
}

fn search(name: &str, text: &str, source: &str, limit: Option<&Value>, budget: &mut Budget) -> Evaluated {
    let pattern = match Pattern::compile(source) {
        Ok(pattern) => pattern,
        Err(error) => {
            // Failures are not cached, and `||` can absorb any number of them.
            budget.charge(100_000)?;
            return Err(failure(format!("invalid regular expression `{}`: {error}", truncate(source))));
        }
    };
    let cost = pattern.cost(text);
    budget.charge(cost)?;
    let mut found = pattern.regex.find_iter(text).map(|found| Value::from(found.as_str()));
    let limit = match (name, limit) {
        ("matches", _) => return Ok(Value::Bool(pattern.regex.is_match(text))),
        ("find", _) => return Ok(found.next().unwrap_or_else(|| "".into())),
        (_, Some(Value::Int(limit))) => usize::try_from(*limit).unwrap_or(usize::MAX),
        (_, Some(other)) => return Err(no_overload(name, [other])),
        (_, None) => usize::MAX,
    };
    // Each search may scan the rest of the text.
    let matches = found.take(limit).map(|found| budget.charge(text.len() / 100).map(|()| found));
    Ok(Value::List(Arc::new(matches.collect::<Result<_, EvaluationError>>()?)))
}

fn sort(items: &[Value]) -> Evaluated {
    // Sorting panics unless the order is total.
    let is_ordered = |item: &Value| type_name(item) == type_name(&items[0]) && compare(item, item).is_some();
    if !items.iter().all(is_ordered) {
        return Err(failure("`sort` requires comparable items of one type"));
    }
    let mut sorted = items.to_vec();
    sorted.sort_by(|one, other| compare(one, other).unwrap_or(Ordering::Equal));
    Ok(Value::List(Arc::new(sorted)))
}

fn has_large_precision(template: &str) -> bool {
    template.split("%.").skip(1).any(|rest| rest.bytes().take_while(u8::is_ascii_digit).count() > 2)
}

fn parse_amount(text: &str) -> Option<i128> {
    text.parse::<Quantity>().ok().map(Quantity::nanos)
}

fn amount(billionths: i128) -> Value {
    Value::Opaque(Arc::new(Amount(billionths)))
}

/// Calls a method of a quantity. Returns `None` if there is no such overload or the result does not
/// fit its type.
fn quantity_method(name: &str, own: i128, arguments: &[Value]) -> Option<Value> {
    let other = match arguments {
        [Value::Opaque(other)] => other.downcast_ref().map(|Amount(other)| *other),
        [Value::Int(whole)] => Some(i128::from(*whole) * Amount::ONE),
        _ => None,
    };
    let whole = i64::try_from(own / Amount::ONE).ok().filter(|_| own % Amount::ONE == 0);
    Some(match name {
        "isInteger" => Value::Bool(whole.is_some()),
        "asInteger" => Value::Int(whole?),
        "asApproximateFloat" => Value::Float(own as f64 / Amount::ONE as f64),
        "sign" => Value::Int(own.cmp(&0) as i64),
        "add" => amount(own.checked_add(other?)?),
        "sub" => amount(own.checked_sub(other?)?),
        "isGreaterThan" => Value::Bool(own > other?),
        "isLessThan" => Value::Bool(own < other?),
        "compareTo" => Value::Int(own.cmp(&other?) as i64),
        _ => return None,
    })
}
