//! Differential tests: replay the requests of `differential.txt` and `causes.txt`, and compare the
//! answers with those that `tools/record-api-answers` has recorded from kube-apiserver. No
//! controllers run.

use std::collections::BTreeMap;

use regex::{Captures, Regex};

use super::*;

const NAMESPACE: &str = "shop";

/// One replay, with the variables of the file.
struct Replay {
    node: Arc<FakeBackend>,
    variables: BTreeMap<String, String>,
    variable: Regex,
}

struct Answer {
    body: Value,
    warnings: Vec<String>,
}

impl Answer {
    fn show(&self, field: &str) -> Value {
        let (path, text) = field.split_once('~').map_or((field, None), |(path, text)| (path, Some(text)));
        let value = match path {
            "warnings" => json!(self.warnings),
            _ => select(&self.body, &path.trim_end_matches('?').split('.').collect::<Vec<_>>()),
        };
        match text {
            Some(text) => value.as_str().is_some_and(|value| value.contains(&text.replace('_', " "))).into(),
            None if path.ends_with('?') => (!value.is_null()).into(),
            None => value,
        }
    }
}

fn select(value: &Value, path: &[&str]) -> Value {
    match (value, path) {
        (_, []) => value.clone(),
        (Value::Object(fields), ["keys"]) => fields.keys().cloned().collect(),
        (Value::Array(items), ["*", rest @ ..]) => items.iter().map(|item| select(item, rest)).collect(),
        (Value::Array(_), [index, rest @ ..]) => select(&value[index.parse().unwrap_or(usize::MAX)], rest),
        (_, [field, rest @ ..]) => select(&value[*field], rest),
    }
}

impl Replay {
    fn expand(&self, text: &str) -> String {
        self.variable.replace_all(text, |name: &Captures<'_>| self.expand(&self.variables[&name[1]])).into_owned()
    }

    /// Sends a request and returns its answer in the format of a `real` line.
    async fn send(&mut self, request: &str, options: &[(&str, &str)]) -> String {
        let request = self.expand(request);
        let [method, path, body] = [0, 1, 2].map(|index| request.splitn(3, ' ').nth(index).unwrap_or_default());
        let (method, content_type) = match method {
            "MERGE" => ("PATCH", "application/merge-patch+json"),
            "STRATEGIC" => ("PATCH", "application/strategic-merge-patch+json"),
            "JSONPATCH" => ("PATCH", "application/json-patch+json"),
            "APPLY" => ("PATCH", "application/apply-patch+yaml"),
            method => (method, "application/json"),
        };
        let all = |wanted: &str| -> Vec<String> {
            options.iter().filter(|(option, _)| *option == wanted).map(|(_, text)| self.expand(text)).collect()
        };
        let (extra_headers, fields, saved) = (all("header"), all("show").join(" "), all("save"));
        let mut headers = BTreeMap::from([("User-Agent", "differential/1"), ("Content-Type", content_type)]);
        headers.extend(extra_headers.iter().filter_map(|header| header.split_once(' ')));
        let (head, text) = exchange(&self.node, method, path, &Vec::from_iter(headers), body.to_owned()).await;
        let mut values = serde_json::Deserializer::from_slice(&text).into_iter::<Value>().map(Result::unwrap);
        let is_watch = head.status == StatusCode::OK && path.contains("watch");
        let warnings = head.headers.get_all(header::WARNING).iter().map(|text| text.to_str().unwrap().to_owned());
        let body = if is_watch { values.collect() } else { values.next().unwrap() };
        let answer = Answer { body, warnings: warnings.collect() };
        for (name, field) in saved.iter().filter_map(|saved| saved.split_once(' ')) {
            self.variables.insert(name.to_owned(), answer.show(field).as_str().unwrap_or_default().to_owned());
        }
        let shown: Value = fields.split_whitespace().map(|field| answer.show(field)).collect();
        format!("{} {shown}", head.status.as_u16()).replace(NAMESPACE, "NS").trim_end_matches(" []").to_owned()
    }
}

#[tokio::test(start_paused = true)]
async fn answers_match_those_of_kube_apiserver() {
    assert_recorded_answers(include_str!("differential.txt")).await;
}

#[tokio::test(start_paused = true)]
async fn validation_causes_match_those_of_kube_apiserver() {
    assert_recorded_answers(include_str!("causes.txt")).await;
}

#[tokio::test(start_paused = true)]
async fn zero_values_mean_what_they_mean_to_kube_apiserver() {
    let node = FakeBackend::real();
    let create = async |path: &str, body: &Value| {
        let (path, headers) = (format!("{path}?dryRun=All"), [("Content-Type", "application/json")]);
        let (head, text) = exchange(&node, "POST", &path, &headers, body.to_string()).await;
        let answer: Value = serde_json::from_slice(&text).unwrap();
        if head.status == StatusCode::CREATED { Ok(answer) } else { Err(answer["message"].clone()) }
    };
    let file = include_str!("zero_values.txt").replace("$NS", NAMESPACE);
    let (mut count, mut differences) = (0, Vec::new());
    for block in file.split("\nZEROS ").skip(1) {
        let (path, body) = block.lines().next().unwrap().split_once(' ').unwrap();
        let body: Value = serde_json::from_str(body).unwrap();
        let plain = create(path, &body).await.unwrap_or_else(|message| panic!("{path}: {message}"));
        let options: Vec<Vec<&str>> = block.lines().skip(2).map(|line| line.split_whitespace().collect()).collect();
        for option in options.iter().filter(|option| option[0] != "ours") {
            let parent = option[1].trim_start_matches('$').replace('.', "/");
            for (name, zero) in option[2..].iter().map(|field| field.split_once('=').unwrap()) {
                let (zero, pointer) = (serde_json::from_str::<Value>(zero).unwrap(), format!("{parent}/{name}"));
                let mut changed = body.clone();
                changed.pointer_mut(&parent).unwrap()[name] = zero.clone();
                let answer = create(path, &changed).await;
                let found = match &answer {
                    Ok(answer) if answer.pointer(&pointer) == Some(&zero) && plain.pointer(&pointer) != Some(&zero) => {
                        "kept"
                    }
                    Ok(_) => "unset",
                    Err(_) => "refused",
                };
                let is_listed = |ours: &[&str]| ours.contains(&name) || ours.contains(&pointer.as_str());
                let ours = options.iter().find(|ours| ours[0] == "ours" && is_listed(&ours[2..]));
                let expected = ours.map_or(option[0], |ours| ours[1]);
                if found != expected {
                    differences.push(format!("{path} {pointer}={zero}: {found}, not {expected} {:?}", answer.err()));
                }
                count += 1;
            }
        }
    }
    assert!(count > 1000, "only {count} fields were parsed");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

async fn assert_recorded_answers(file: &str) {
    let documented = include_str!("../../../../../../../docs/reference/compatibility.md");
    let variables = BTreeMap::from([("NS".to_owned(), NAMESPACE.to_owned())]);
    let mut replay = Replay { node: FakeBackend::real(), variables, variable: Regex::new(r"\$([A-Z_]+)").unwrap() };
    let mut lines = file.lines().peekable();
    let (mut case, mut requests, mut differences) = ("", 0, Vec::new());
    while let Some(line) = lines.next() {
        let options = std::iter::from_fn(|| lines.next_if(|line| line.starts_with("  ")));
        let options: Vec<_> = options.map(|line| line.trim().split_once(' ').unwrap()).collect();
        let option = |wanted: &str| options.iter().find(|(option, _)| *option == wanted).map(|(_, text)| *text);
        match line.split_once(' ') {
            None | Some(("#", _)) => {}
            Some(("let", definition)) => {
                replay.variables.extend(definition.split_once(' ').map(|(name, text)| (name.into(), text.into())));
            }
            Some(("case", name)) => (case, replay.node) = (name, FakeBackend::real()),
            Some(_) => {
                let real = option("real").unwrap_or_else(|| panic!("run tools/record-api-answers for `{line}`"));
                if let Some(ours) = option("ours") {
                    assert_ne!(ours, real, "{case}: `{line}` no longer differs");
                    let row = format!("| {} |", option("because").unwrap());
                    assert!(documented.contains(&row), "{case}: compatibility.md has no row `{row}`");
                }
                let (expected, found) = (option("ours").unwrap_or(real), replay.send(line, &options).await);
                if found != expected {
                    differences.push(format!("{case}: {line}\n  expected {expected}\n  found    {found}"));
                }
                requests += 1;
            }
        }
    }
    assert!(requests > 100, "only {requests} requests were parsed");
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}
