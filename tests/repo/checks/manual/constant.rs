//! Evaluates the simple constant expressions of the sources, such as `64 << 20` or `Duration::from_secs(30)`.

use std::{collections::BTreeMap, time::Duration};

use super::{Source, code_of, leading_identifier, strip_visibility};

/// The binary operators, from the lowest precedence to the highest.
const OPERATORS: [&[&str]; 3] = [&[" << "], &[" + ", " - "], &[" * ", " / "]];

/// Maximum number of names that one name is resolved through. It ends a cycle, such as the initialiser `size: size`.
const MAX_DEPTH: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Value {
    Number(u64),
    Time(Duration),
    /// A string, a boolean or an address range, as a user writes it.
    Text(String),
    /// `None`, or an empty collection.
    Nothing,
}

struct Definition<'a> {
    source: &'a Source<'a>,
    expression: String,
}

/// The constants of all sources.
pub(crate) struct Constants<'a> {
    pub(crate) sources: &'a [Source<'a>],
    by_name: BTreeMap<&'a str, Vec<Definition<'a>>>,
}

impl<'a> Constants<'a> {
    pub(crate) fn new(sources: &'a [Source<'a>]) -> Self {
        let mut by_name: BTreeMap<&str, Vec<Definition<'_>>> = BTreeMap::new();
        for source in sources {
            for (index, line) in source.lines.iter().enumerate() {
                let Some(item) = strip_visibility(line.trim_start()).strip_prefix("const ") else { continue };
                let lines = &source.lines[index..];
                let Some(last) = lines.iter().position(|line| line.ends_with(';')) else { continue };
                if let Some((_, expression)) = code_of(&lines[..=last]).split_once(" = ") {
                    let expression = expression.trim_end_matches(';').to_owned();
                    by_name.entry(leading_identifier(item)).or_default().push(Definition { source, expression });
                }
            }
        }
        Self { sources, by_name }
    }

    /// Evaluates an expression that stands in `source`.
    ///
    /// A name in capitals is a constant, and `module::NAME` selects one of several. A name in lower case is a field,
    /// and stands for the value with which the same source initialises it.
    pub(crate) fn evaluate(&self, expression: &str, source: &Source<'_>) -> Result<Value, String> {
        Scope { constants: self, source, depth: 0 }.evaluate(expression)
    }
}

#[derive(Clone, Copy)]
struct Scope<'a> {
    constants: &'a Constants<'a>,
    source: &'a Source<'a>,
    depth: usize,
}

impl Scope<'_> {
    fn evaluate(self, expression: &str) -> Result<Value, String> {
        let expression = expression.trim();
        if self.depth > MAX_DEPTH {
            return Err(format!("`{expression}` is defined by itself"));
        }
        // The manual describes the release build.
        if let Some((_, otherwise)) = expression.strip_prefix("if cfg!(test) ").and_then(|it| it.split_once("else {")) {
            return self.evaluate(otherwise.trim_end_matches('}'));
        }
        if let Some(text) = expression.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
            return Ok(Value::Text(text.to_owned()));
        }
        for operators in OPERATORS {
            // The last operator applies last, because all of them associate to the left.
            let mut found = unnested_offsets(expression).into_iter().rev().filter_map(|offset| {
                let operator = operators.iter().find(|operator| expression[offset..].starts_with(**operator))?;
                Some((offset, operator))
            });
            if let Some((offset, operator)) = found.next() {
                let left = self.number(&expression[..offset])?;
                let right = self.number(&expression[offset + operator.len()..])?;
                return apply(left, operator.trim(), right).ok_or_else(|| format!("`{expression}` overflows"));
            }
        }
        self.evaluate_operand(expression)
    }

    fn evaluate_operand(self, operand: &str) -> Result<Value, String> {
        if let Some((function, arguments)) = operand.strip_suffix(')').and_then(|call| call.split_once('(')) {
            return self.call(function, arguments);
        }
        if let Some((value, _)) = operand.split_once(" as ") {
            return self.evaluate(value);
        }
        if let Ok(number) = operand.replace('_', "").parse() {
            return Ok(Value::Number(number));
        }
        let (module, name) = operand.rsplit_once("::").unwrap_or(("", operand));
        match operand {
            "None" => Ok(Value::Nothing),
            "true" | "false" => Ok(Value::Text(operand.to_owned())),
            _ if name.is_empty() || leading_identifier(name) != name => Err(unsupported(operand)),
            _ if name.starts_with(char::is_uppercase) => self.constant(module, name),
            _ => self.field(name),
        }
    }

    fn call(self, function: &str, arguments: &str) -> Result<Value, String> {
        match function {
            "" => self.evaluate(arguments),
            "Vec::new" | "String::new" => Ok(Value::Nothing),
            "Duration::from_millis" => Ok(Value::Time(Duration::from_millis(self.number(arguments)?))),
            "Duration::from_secs" => Ok(Value::Time(Duration::from_secs(self.number(arguments)?))),
            "Duration::from_mins" => Ok(Value::Time(Duration::from_mins(self.number(arguments)?))),
            "Duration::from_hours" => Ok(Value::Time(Duration::from_hours(self.number(arguments)?))),
            "Ipv4Net::new_assert" => {
                let range = arguments.strip_prefix("Ipv4Addr::new(").ok_or_else(|| unsupported(arguments))?;
                Ok(Value::Text(range.replace("), ", "/").replace(", ", ".")))
            }
            _ => Err(unsupported(function)),
        }
    }

    fn number(self, expression: &str) -> Result<u64, String> {
        match self.evaluate(expression)? {
            Value::Number(number) => Ok(number),
            other => Err(format!("`{expression}` is {other:?}, where a number is needed")),
        }
    }

    /// Looks a constant up in the same source, then in the same crate, and then everywhere. Among several, one
    /// wins whose module the source names.
    fn constant(self, module: &str, name: &str) -> Result<Value, String> {
        let file_name = format!("/{module}.rs");
        let named = self.constants.by_name.get(name).into_iter().flatten();
        let mut candidates =
            Vec::from_iter(named.filter(|it| module.is_empty() || it.source.path.ends_with(&file_name)));
        let distance = |definition: &Definition<'_>| {
            let path = definition.source.path;
            let import = format!("{}::", path.rsplit('/').next().unwrap_or(path).trim_end_matches(".rs"));
            let is_imported = self.source.lines.iter().any(|line| line.contains(&import));
            (path != self.source.path, crate_of(path) != crate_of(self.source.path), !is_imported)
        };
        let nearest = candidates.iter().map(|definition| distance(definition)).min();
        candidates.retain(|definition| Some(distance(definition)) == nearest);
        match candidates[..] {
            [Definition { source, expression }] => Scope { source, depth: self.depth + 1, ..self }.evaluate(expression),
            [] => Err(format!("no source defines the constant `{name}`; correct the name")),
            _ => Err(format!("several sources define `{name}`; write `module::{name}`")),
        }
    }

    fn field(self, name: &str) -> Result<Value, String> {
        let code = code_of(&self.source.lines);
        let mut values = Vec::new();
        for rest in code.split(&format!(" {name}: ")).skip(1) {
            let end = unnested_offsets(rest).into_iter().find(|offset| rest[*offset..].starts_with([',', '}']));
            // Declarations, and initialisers that are not constant, have the same form and do not evaluate.
            if let Ok(value) = (Scope { depth: self.depth + 1, ..self }).evaluate(&rest[..end.unwrap_or(rest.len())]) {
                values.push(value);
            }
        }
        values.dedup();
        match &values[..] {
            [value] => Ok(value.clone()),
            _ => Err(format!("the field `{name}` has the constant values {values:?}; give it one, or name a constant")),
        }
    }
}

fn crate_of(path: &str) -> &str {
    path.split_once("/src/").map_or(path, |(directory, _)| directory)
}

fn unsupported(expression: &str) -> String {
    format!("`{expression}` is not a simple constant expression; write the value in the marker")
}

fn apply(left: u64, operator: &str, right: u64) -> Option<Value> {
    let result = match operator {
        "<<" => left.checked_shl(right.try_into().ok()?),
        "+" => left.checked_add(right),
        "-" => left.checked_sub(right),
        "*" => left.checked_mul(right),
        _ => left.checked_div(right),
    };
    result.map(Value::Number)
}

/// Returns the offsets of the characters that are outside parentheses.
fn unnested_offsets(expression: &str) -> Vec<usize> {
    let mut depth = 0;
    let mut offsets = Vec::new();
    for (offset, letter) in expression.char_indices() {
        match letter {
            '(' => depth += 1,
            ')' => depth -= 1,
            _ if depth == 0 => offsets.push(offset),
            _ => {}
        }
    }
    offsets
}

#[test]
fn expressions_have_the_values_that_rust_gives_them() {
    let own = vec!["const BLOCK: usize = 3 << 2;", "Self { idle: Duration::from_secs(2 * BLOCK), size: size }"];
    let sources = [
        Source { path: "a/src/own.rs", lines: own },
        Source { path: "b/src/one.rs", lines: vec!["pub const BLOCK: u8 = 1;", "const TWICE: u8 = 1;"] },
        Source { path: "c/src/two.rs", lines: vec!["const TWICE: u8 = 2;"] },
    ];
    let constants = Constants::new(&sources);
    let evaluate = |expression| constants.evaluate(expression, &sources[0]);
    for (expression, number) in [
        ("1 << 2 + 1", 8),
        ("10 - 3 - 2 * 2", 3),
        ("(1 + 1) * (1_000 / 10)", 200),
        ("2 * BLOCK as u64", 24),
        ("one::BLOCK + two::TWICE", 3),
        ("if cfg!(test) { 1 } else { 7 }", 7),
    ] {
        assert_eq!(evaluate(expression), Ok(Value::Number(number)), "{expression}");
    }
    assert_eq!(evaluate("idle"), Ok(Value::Time(Duration::from_secs(24))));
    for expression in ["TWICE", "MISSING", "size", "1 - 2", "BLOCK.pow(2)", "idle * 2"] {
        assert!(evaluate(expression).is_err(), "{expression}");
    }
}
