//! Templates that pick values out of objects, as `kubectl` has them: `{.status.podIP}`, `{range .items[*]}{.metadata.name}{"\n"}{end}`.
//!
//! Source: client-go `util/jsonpath`, as far as the documentation of `kubectl` goes. It is older than RFC 9535, which crates read, and has
//! ranges, escapes and bare names that this has not.
//!
//! Invariant: a field that is not there is left out; an item that a list does not have is an error, so that no script goes on with nothing.

use std::cmp::Ordering;

use serde_json::Value;

/// A template, understood.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct JsonPath(Vec<Part>);

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Text(String),
    Values(Path),
    /// These parts for each value.
    Each(Path, Vec<Self>),
}

/// A way through a document.
#[derive(Debug, Clone, PartialEq)]
struct Path {
    /// It begins with the whole document (`$`), not where a range or a filter is (`@`).
    whole: bool,
    steps: Vec<Step>,
}

#[derive(Debug, Clone, PartialEq)]
enum Step {
    Field(String),
    Index(i64),
    Slice(Option<i64>, Option<i64>),
    Every,
    /// The value, and all that is in it.
    Within,
    /// Items for which this holds.
    If(Condition),
}

/// A path that leads somewhere, and what is there compared with something else, if it is to be.
#[derive(Debug, Clone, PartialEq)]
struct Condition {
    path: Path,
    compared: Option<(&'static str, Operand)>,
}

#[derive(Debug, Clone, PartialEq)]
enum Operand {
    Value(Value),
    Path(Path),
}

impl JsonPath {
    /// Reads a template. A path alone needs no braces.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let braced = if text.contains('{') { text.to_owned() } else { format!("{{{text}}}") };
        let parts = Reader { rest: &braced }.parts(false);
        parts.map(Self).map_err(|error| format!("`{text}` is no template: {error}"))
    }

    /// What the template makes of a document.
    ///
    /// # Errors
    /// If it names an item that a list does not have.
    pub(crate) fn of(&self, document: &Value) -> Result<String, String> {
        let mut text = String::new();
        write(&self.0, document, document, &mut text)?;
        Ok(text)
    }

    /// What it picks, as the cell of a table: values with commas between them, or `<none>`.
    pub(crate) fn cell(&self, document: &Value) -> String {
        let paths = self.0.iter().filter_map(|part| match part {
            Part::Values(path) => path.select(document, document).ok(),
            Part::Text(_) | Part::Each(..) => None,
        });
        let found: Vec<String> = paths.flatten().map(shown).collect();
        if found.is_empty() { "<none>".to_owned() } else { found.join(",") }
    }
}

fn write(parts: &[Part], document: &Value, here: &Value, text: &mut String) -> Result<(), String> {
    for part in parts {
        match part {
            Part::Text(own) => text.push_str(own),
            Part::Values(path) => {
                let found = path.select(document, here)?;
                let found: Vec<String> = found.into_iter().map(shown).collect();
                text.push_str(&found.join(" "));
            }
            Part::Each(path, parts) => {
                for value in path.select(document, here)? {
                    write(parts, document, value, text)?;
                }
            }
        }
    }
    Ok(())
}

/// Text as it is, everything else as JSON.
fn shown(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

impl Path {
    fn select<'a>(&self, document: &'a Value, here: &'a Value) -> Result<Vec<&'a Value>, String> {
        let mut found = vec![if self.whole { document } else { here }];
        for step in &self.steps {
            let mut next = Vec::new();
            for value in found {
                step.go(document, value, &mut next)?;
            }
            found = next;
        }
        Ok(found)
    }
}

impl Step {
    fn go<'a>(&self, document: &'a Value, value: &'a Value, found: &mut Vec<&'a Value>) -> Result<(), String> {
        match (self, value) {
            (Self::Field(name), _) => found.extend(value.get(name.as_str())),
            (Self::Index(index), Value::Array(items)) => {
                match place(*index, items.len()).and_then(|at| items.get(at)) {
                    Some(item) => found.push(item),
                    None => return Err(format!("there is no item [{index}] in a list of {}", items.len())),
                }
            }
            (Self::Slice(from, to), Value::Array(items)) => {
                let at = |number: &Option<i64>, missing: usize| {
                    number.map_or(missing, |number| place(number, items.len()).unwrap_or_default().min(items.len()))
                };
                found.extend(items.get(at(from, 0)..at(to, items.len())).unwrap_or_default());
            }
            (Self::Every, Value::Array(items)) => found.extend(items),
            (Self::Every, Value::Object(fields)) => found.extend(fields.values()),
            (Self::Within, _) => {
                let mut inner = Vec::new();
                Self::Every.go(document, value, &mut inner)?;
                found.push(value);
                for value in inner {
                    self.go(document, value, found)?;
                }
            }
            (Self::If(condition), Value::Array(items)) => {
                for item in items {
                    if condition.holds(document, item)? {
                        found.push(item);
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// Where a number points to in a list: a negative one counts from its end.
fn place(number: i64, length: usize) -> Option<usize> {
    let distance = usize::try_from(number.unsigned_abs()).ok()?;
    if number < 0 { length.checked_sub(distance) } else { Some(distance) }
}

impl Condition {
    fn holds(&self, document: &Value, item: &Value) -> Result<bool, String> {
        let found = self.path.select(document, item)?;
        let Some((sign, operand)) = &self.compared else { return Ok(!found.is_empty()) };
        let others = match operand {
            Operand::Value(value) => vec![value],
            Operand::Path(path) => path.select(document, item)?,
        };
        let order = found.first().zip(others.first()).and_then(|(one, other)| compare(one, other));
        Ok(order.is_some_and(|order| match *sign {
            "==" => order.is_eq(),
            "!=" => order.is_ne(),
            "<=" => order.is_le(),
            ">=" => order.is_ge(),
            "<" => order.is_lt(),
            _ => order.is_gt(),
        }))
    }
}

fn compare(one: &Value, other: &Value) -> Option<Ordering> {
    match (one, other) {
        (Value::String(one), Value::String(other)) => Some(one.cmp(other)),
        (Value::Bool(one), Value::Bool(other)) => Some(one.cmp(other)),
        _ => one.as_f64()?.partial_cmp(&other.as_f64()?),
    }
}

/// What is still to be read.
struct Reader<'a> {
    rest: &'a str,
}

impl Reader<'_> {
    /// All parts; of a range those up to its `{end}`.
    fn parts(&mut self, in_range: bool) -> Result<Vec<Part>, String> {
        let mut parts = Vec::new();
        while let Some((text, rest)) = self.rest.split_once('{') {
            if !text.is_empty() {
                parts.push(Part::Text(text.to_owned()));
            }
            self.rest = rest.trim_start();
            let (ends, begins) = (self.skip("end"), self.skip("range"));
            if ends && !in_range {
                return Err("`{end}` has no `{range …}` before it".to_owned());
            }
            let path = match self.rest.chars().next() {
                _ if ends => None,
                Some('"' | '\'') => {
                    parts.push(Part::Text(self.quoted()?));
                    None
                }
                _ => Some(self.path()?),
            };
            // Spaces behind the brace are text.
            self.rest = self.rest.trim_start();
            self.rest = self.rest.strip_prefix('}').ok_or_else(|| self.expected("`}`"))?;
            match path {
                _ if ends => return Ok(parts),
                Some(path) if begins => parts.push(Part::Each(path, self.parts(true)?)),
                Some(path) => parts.push(Part::Values(path)),
                None => {}
            }
        }
        if in_range {
            return Err("`{range …}` has no `{end}` behind it".to_owned());
        }
        if !self.rest.is_empty() {
            parts.push(Part::Text(self.rest.to_owned()));
        }
        Ok(parts)
    }

    fn path(&mut self) -> Result<Path, String> {
        let whole = self.skip("$");
        if !whole {
            self.skip("@");
        }
        let mut steps = Vec::new();
        loop {
            if self.skip("[") {
                steps.push(self.bracket()?);
                if !self.skip("]") {
                    return Err(self.expected("`]`"));
                }
            } else if self.skip(".") {
                if self.skip(".") {
                    steps.push(Step::Within);
                }
                if self.skip("*") {
                    steps.push(Step::Every);
                }
                // Without a name it is the value itself: `{.}`, or `.[0]`.
                steps.extend(Some(self.name()).filter(|name| !name.is_empty()).map(Step::Field));
            } else if steps.is_empty() && !whole && self.rest.starts_with(|letter: char| letter.is_alphanumeric()) {
                return Err(self.expected("a path that begins with `.`"));
            } else {
                return Ok(Path { whole, steps });
            }
        }
    }

    /// What stands in brackets behind a path.
    fn bracket(&mut self) -> Result<Step, String> {
        if self.skip("*") {
            return Ok(Step::Every);
        }
        if self.skip("?(") {
            let condition = self.condition()?;
            return if self.skip(")") { Ok(Step::If(condition)) } else { Err(self.expected("`)`")) };
        }
        if self.rest.starts_with(['"', '\'']) {
            return self.quoted().map(Step::Field);
        }
        let from = self.number();
        if self.skip(":") {
            return Ok(Step::Slice(from, self.number()));
        }
        from.map(Step::Index).ok_or_else(|| self.expected("`*`, a number, a name in quotes or `?(…)`"))
    }

    fn condition(&mut self) -> Result<Condition, String> {
        let path = self.path()?;
        let Some(sign) = ["==", "!=", "<=", ">=", "<", ">"].into_iter().find(|sign| self.skip(sign)) else {
            return Ok(Condition { path, compared: None });
        };
        let operand = match self.rest.chars().next() {
            Some('"' | '\'') => Operand::Value(self.quoted()?.into()),
            _ if self.skip("true") => Operand::Value(true.into()),
            _ if self.skip("false") => Operand::Value(false.into()),
            _ => match self.number() {
                Some(number) => Operand::Value(number.into()),
                None => Operand::Path(self.path()?),
            },
        };
        Ok(Condition { path, compared: Some((sign, operand)) })
    }

    /// Takes what stands here, and the spaces behind it.
    fn skip(&mut self, word: &str) -> bool {
        let rest = self.rest.strip_prefix(word);
        self.rest = rest.map_or(self.rest, str::trim_start);
        rest.is_some()
    }

    fn number(&mut self) -> Option<i64> {
        let end = self.rest.find(|letter: char| letter != '-' && !letter.is_ascii_digit()).unwrap_or(self.rest.len());
        let number = self.rest[..end].parse().ok()?;
        self.rest = self.rest[end..].trim_start();
        Some(number)
    }

    /// A field's name; `\` takes the next letter as it is: `app\.kubernetes\.io/name`.
    fn name(&mut self) -> String {
        let (mut name, mut escaped) = (String::new(), false);
        let end = self.rest.find(|letter: char| {
            let ends = !escaped && (letter.is_whitespace() || ".,[]{}()=!<>".contains(letter));
            escaped = !escaped && letter == '\\';
            if !ends && !escaped {
                name.push(letter);
            }
            ends
        });
        self.rest = self.rest[end.unwrap_or(self.rest.len())..].trim_start();
        name
    }

    /// Text in quotes of either kind, with `\n`, `\t` and the like.
    fn quoted(&mut self) -> Result<String, String> {
        let (mut text, mut letters) = (String::new(), self.rest.chars());
        let quote = letters.next();
        while let Some(letter) = letters.next() {
            if Some(letter) == quote {
                self.rest = letters.as_str().trim_start();
                return Ok(text);
            }
            text.push(match letter {
                '\\' => match letters.next() {
                    Some('n') => '\n',
                    Some('t') => '\t',
                    Some('r') => '\r',
                    Some(other) => other,
                    None => break,
                },
                letter => letter,
            });
        }
        Err(self.expected("text with an end to its quotes"))
    }

    fn expected(&self, what: &str) -> String {
        match self.rest {
            "" => format!("it ends where {what} is expected"),
            rest => format!("{what} is expected where it says `{rest}`"),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn pods() -> Value {
        let pod = |name: &str, ready: &str, restarts: u32| {
            json!({
                "metadata": {"name": name, "labels": {"app.kubernetes.io/name": "web"}},
                "spec": {"containers": [{"name": "app", "image": "web:1"}, {"name": "log", "image": "log:1"}]},
                "status": {"restarts": restarts, "conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        json!({"kind": "List", "items": [pod("a", "True", 0), pod("b", "False", 3)]})
    }

    fn told(template: &str) -> Result<String, String> {
        JsonPath::parse(template)?.of(&pods())
    }

    #[test]
    fn templates_of_the_documentation_pick_what_they_pick_with_kubectl() {
        for (template, expected) in [
            ("{.kind}", "List"),
            (".kind", "List"),
            ("{.items[*].metadata.name}", "a b"),
            ("{.items[0].metadata.name}, {.items[-1].metadata.name}", "a, b"),
            ("{.items[0:1].metadata.name}", "a"),
            ("{.items[*]['metadata']['name']}", "a b"),
            (r"{.items[0].metadata.labels.app\.kubernetes\.io/name}", "web"),
            (r"{.items[0].metadata.labels['app\.kubernetes\.io/name']}", "web"),
            (r#"{range .items[*]}{.metadata.name}{"\t"}{.status.restarts}{"\n"}{end}"#, "a\t0\nb\t3\n"),
            ("{range .items[*]}{range .spec.containers[*]}{.name},{end};{end}", "app,log,;app,log,;"),
            (r#"{.items[0].status.conditions[?(@.type=="Ready")].status}"#, "True"),
            ("{.items[?(@.status.restarts > 2)].metadata.name}", "b"),
            ("{.items[?(@.nothing)].metadata.name}", ""),
            ("{..image}", "web:1 log:1 web:1 log:1"),
            ("{.items[0].status.conditions}", r#"[{"status":"True","type":"Ready"}]"#),
            ("<{.items[*].nothing}>", "<>"),
        ] {
            assert_eq!(told(template).as_deref(), Ok(expected), "{template}");
        }
    }

    #[test]
    fn what_is_no_template_is_refused_and_so_is_an_item_that_is_not_there() {
        assert_eq!(told("{.items[2].metadata.name}"), Err("there is no item [2] in a list of 2".to_owned()));
        for (template, because) in [
            ("{.items", "it ends where `}` is expected"),
            ("{items}", "a path that begins with `.` is expected where it says `items}`"),
            ("{.items[x]}", "`*`, a number, a name in quotes or `?(…)` is expected where it says `x]}`"),
            ("{range .items[*]}{.a}", "`{range …}` has no `{end}` behind it"),
            ("{end}", "`{end}` has no `{range …}` before it"),
        ] {
            assert_eq!(told(template), Err(format!("`{template}` is no template: {because}")));
        }
    }
}
