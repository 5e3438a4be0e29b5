//! Generates objects from the seeds and the schema: lists and maps become long, numbers large, and texts
//! refer to themselves.

use quorate_manifest::manifest;
use quorate_objects::kinds::Kind;
use quorate_proto::random::Random;
use quorate_schema::schema::{self, Field, SupportLevel};
use serde_json::{Map, Value, json};

/// The length of a long list. The product of two is far beyond the bounds, and one alone is small.
pub(crate) const MAX_COUNT: usize = 1000;

/// The lengths to try, until the API accepts one.
const COUNTS: [usize; 4] = [MAX_COUNT, 250, 32, 16];

/// The numbers to try, until the API accepts one.
const NUMBERS: [i64; 3] = [i32::MAX as i64, 100_000, 65_535];

/// The copies that refer to their predecessor. Doubling then takes hundreds of megabytes, which fails the
/// test without exhausting the machine.
const CHAIN_LENGTH: usize = 23;

/// The number of fields without a placeholder that one seed tries in each object.
const SAMPLED_FIELDS: usize = 4;

/// Maximum number of mutations in one combination.
const MAX_COMBINED: usize = 6;

/// Texts that refer to themselves or repeat themselves, in the languages of variables, paths and expressions.
const TEXTS: [&str; 5] = ["$(V0)$(V0)", "$($($(", r"/(a\g<1>?\g<1>?)", "/((a{99}){99}){99}", "web"];

const PLACEHOLDERS: [&str; 4] = ["<n>", "<previous>", "<port>", "<address>"];

/// Valid objects that refer to each other.
pub(crate) struct Group(Vec<Seed>);

struct Seed {
    kind: &'static Kind,
    manifest: Value,
    /// The fields that a user can set.
    fields: Vec<Field>,
}

/// A change of one field.
#[derive(Debug, Clone)]
pub(crate) struct Mutation {
    /// The position of the object in its group.
    object: usize,
    /// The field's path in the schema. `[]` stands for the first item.
    path: String,
    change: Change,
    pub(crate) has_placeholder: bool,
}

#[derive(Debug, Clone)]
enum Change {
    Repeat(usize),
    Set(Value),
}

impl Group {
    pub(crate) fn all() -> Vec<Self> {
        let groups = manifest::parse_value(include_str!("seeds.yaml"), "seeds.yaml").unwrap();
        let groups: Vec<Vec<Value>> = serde_json::from_value(groups).unwrap();
        groups.into_iter().map(|group| Self(group.into_iter().map(Seed::new).collect())).collect()
    }

    pub(crate) fn kinds(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|seed| &*seed.kind.kind)
    }

    /// Returns the mutations to try, each as alternatives from the largest down. They cover all fields with a
    /// placeholder, the numbers that the seeds set, and a sample of the schema's other fields.
    pub(crate) fn mutations(&self, random: &dyn Random) -> Vec<Vec<Mutation>> {
        let mut mutations = Vec::new();
        for (object, seed) in self.0.iter().enumerate() {
            let mut fields: Vec<&Field> = seed.fields.iter().collect();
            shuffle(&mut fields, random);
            let mut sampled = 0;
            for field in fields {
                let current = seed.manifest.pointer(&pointer(&field.path));
                let is_collection = field.type_name.starts_with(['[', '{']);
                let has_placeholder = is_collection && current.is_some_and(has_placeholder);
                let changes: Vec<Change> = match field.type_name.as_str() {
                    _ if is_collection => COUNTS.map(Change::Repeat).into(),
                    "int32" | "int64" => NUMBERS.map(|number| Change::Set(number.into())).into(),
                    "string" if current.is_some() && !["apiVersion", "kind"].contains(&field.path.as_str()) => {
                        vec![Change::Set(TEXTS[random.number() as usize % TEXTS.len()].into())]
                    }
                    _ => continue,
                };
                if !has_placeholder && !current.is_some_and(Value::is_number) {
                    if sampled == SAMPLED_FIELDS {
                        continue;
                    }
                    sampled += 1;
                }
                let mutation = |change| Mutation { object, path: field.path.clone(), change, has_placeholder };
                mutations.push(changes.into_iter().map(mutation).collect());
            }
        }
        mutations
    }

    /// Returns the repetition of a list or map, if the group has it.
    pub(crate) fn repetition(&self, kind: &str, path: &str, count: usize) -> Option<Mutation> {
        let has_field = |seed: &Seed| seed.kind.kind == kind && seed.manifest.pointer(&pointer(path)).is_some();
        let object = self.0.iter().position(has_field)?;
        Some(Mutation { object, path: path.to_owned(), change: Change::Repeat(count), has_placeholder: true })
    }

    /// Returns the objects with these mutations.
    pub(crate) fn generate(&self, mutations: &[Mutation]) -> Vec<Value> {
        let mut manifests: Vec<Value> = self.0.iter().map(|seed| seed.manifest.clone()).collect();
        for Mutation { object, path, change, .. } in mutations {
            let seed = &self.0[*object];
            let target = seed.find_or_insert(&mut manifests[*object], path);
            *target = match change {
                Change::Repeat(count) => repeat(target, *count),
                Change::Set(value) => value.clone(),
            };
        }
        manifests.iter().map(|manifest| instantiate(manifest, 0)).collect()
    }

    pub(crate) fn describe(&self, mutations: &[Mutation]) -> String {
        let describe = |Mutation { object, path, change, .. }: &Mutation| {
            format!("{} {path} {change:?}", self.0[*object].kind.kind)
        };
        mutations.iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}

impl Seed {
    fn new(mut manifest: Value) -> Self {
        let kind = Kind::from_type_meta(manifest["apiVersion"].as_str().unwrap(), manifest["kind"].as_str().unwrap());
        let kind = kind.unwrap();
        if kind.namespaced {
            manifest["metadata"]["namespace"] = "lab".into();
        }
        let mut fields = schema::fields(kind);
        // The schema also writes `[]` for the values of a map, which have no first item.
        let maps = fields.iter().filter(|field| field.type_name.starts_with('{'));
        let maps: Vec<String> = maps.map(|field| format!("{}[", field.path)).collect();
        fields.retain(|field| {
            field.label == SupportLevel::Honoured && !maps.iter().any(|map| field.path.starts_with(map))
        });
        Self { kind, manifest, fields }
    }

    /// Returns the value at a path, and gives the missing fields on the way an example.
    fn find_or_insert<'a>(&self, manifest: &'a mut Value, path: &str) -> &'a mut Value {
        let mut value = manifest;
        let mut walked = String::new();
        for step in path.split('.') {
            let name = step.trim_end_matches("[]");
            value = &mut value[name];
            if value.is_null() {
                let field = self.fields.iter().find(|field| field.path == format!("{walked}{name}")).unwrap();
                *value = self.example(&field.path, &field.type_name);
            }
            if step.ends_with("[]") {
                value = &mut value[0];
            }
            walked = format!("{walked}{step}.");
        }
        value
    }

    /// Returns the smallest value of a type that is not empty. An object has its required fields.
    fn example(&self, path: &str, type_name: &str) -> Value {
        if let Some(item) = type_name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            return json!([self.example(&format!("{path}[]"), item)]);
        }
        if let Some(entry) = type_name.strip_prefix('{').and_then(|rest| rest.strip_suffix('}')) {
            return json!({"k<n>": self.example(&format!("{path}[]"), entry)});
        }
        match type_name {
            "string" => "web<n>".into(),
            "int32" | "int64" => "<port>".into(),
            "quantity" => "1".into(),
            "boolean" => true.into(),
            "bytes" => "d2Vi".into(),
            _ => {
                let mut object = Map::new();
                for field in self.fields.iter().filter(|field| field.required) {
                    if let Some((parent, name)) = field.path.rsplit_once('.')
                        && parent == path
                    {
                        object.insert(name.to_owned(), self.example(&field.path, &field.type_name));
                    }
                }
                object.into()
            }
        }
    }
}

/// Distributes mutations among combinations. A list is not combined with one inside it, because the input
/// would then be the product of both.
pub(crate) fn combine(mutations: &[Mutation], random: &dyn Random) -> Vec<Vec<Mutation>> {
    let mut mutations = mutations.to_vec();
    shuffle(&mut mutations, random);
    let mut combinations: Vec<Vec<Mutation>> = Vec::new();
    for mutation in mutations {
        let is_nested = |other: &Mutation| {
            other.object == mutation.object
                && (other.path.starts_with(&mutation.path) || mutation.path.starts_with(&other.path))
        };
        match combinations.iter_mut().find(|others| others.len() < MAX_COMBINED && !others.iter().any(is_nested)) {
            Some(others) => others.push(mutation),
            None => combinations.push(vec![mutation]),
        }
    }
    combinations
}

fn shuffle<T>(items: &mut [T], random: &dyn Random) {
    for last in (1..items.len()).rev() {
        items.swap(last, random.number() as usize % (last + 1));
    }
}

fn pointer(path: &str) -> String {
    format!("/{}", path.replace("[]", ".0").replace('.', "/"))
}

fn has_placeholder(value: &Value) -> bool {
    let text = value.to_string();
    PLACEHOLDERS.iter().any(|placeholder| text.contains(placeholder))
}

/// Returns a list with copies of its first item, or a map with copies of its numbered entry.
fn repeat(collection: &Value, count: usize) -> Value {
    if let Value::Array(items) = collection {
        let copies = (0..count).map(|number| instantiate(&items[0], number));
        return copies.chain(items[1..].iter().cloned()).collect();
    }
    let mut entries = collection.as_object().unwrap().clone();
    let numbered = entries.keys().find(|key| key.contains("<n>")).cloned().unwrap_or_else(|| "k<n>".to_owned());
    let value = entries.remove(&numbered).or_else(|| entries.values().next().cloned()).unwrap_or_else(|| "web".into());
    entries.extend((0..count).map(|number| (substitute(&numbered, number), instantiate(&value, number))));
    entries.into()
}

/// Replaces the placeholders with their values in one copy.
fn instantiate(value: &Value, number: usize) -> Value {
    match value {
        Value::String(text) if text == "<port>" => (1000 + number).into(),
        Value::String(text) => substitute(text, number).into(),
        Value::Array(items) => items.iter().map(|item| instantiate(item, number)).collect(),
        Value::Object(entries) => {
            entries.iter().map(|(key, value)| (substitute(key, number), instantiate(value, number))).collect()
        }
        other => other.clone(),
    }
}

fn substitute(text: &str, number: usize) -> String {
    if !text.contains('<') {
        return text.to_owned();
    }
    let previous = if (1..=CHAIN_LENGTH).contains(&number) { (number - 1).to_string() } else { "none".to_owned() };
    // Alternate addresses, so that they do not merge into ranges.
    let address = format!("198.18.{}.{}", number / 100, 2 * (number % 100) + 1);
    text.replace("<n>", &number.to_string()).replace("<previous>", &previous).replace("<address>", &address)
}
