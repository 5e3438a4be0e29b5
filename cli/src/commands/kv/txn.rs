//! `quorate kv txn`: a transaction that chooses, written as for etcdctl.
//!
//! A text has three parts, each ended by an empty line or with the text: compares, what to do if all of them hold, what to do if not. Where
//! something is to be done, `txn` may stand, and behind it the three parts of a transaction within.
//!
//! Invariant: nobody is asked unless every line makes sense, and all of them together; if one does not, it is named, with what was expected.

use std::{io::Read, iter::Zip, ops::RangeFrom, str::Lines};

use clap::Parser as _;
use quorate_proto::kv::{
    conditional_txn::{Branch, BranchError, Branched, Comparison, MAX_DEPTH, Operation, Operator, Target},
    lease::LeaseId,
    range::KeyRange,
    txn::{Document, Revision},
};

use super::{NOT_WRITTEN, get, key, print, put_delete, range};
use crate::{args::KvRequest, error::Failure, session::Session};

/// What a text looks like, for whoever wrote something else.
const PARTS: &str = "write compares, an empty line, what to do if they hold, an empty line, what to do if not";

/// What a compare looks like, likewise.
const COMPARES: &str =
    "compare version, create, mod, value or lease by =, !=, < or >; without compares, begin with an empty line";

/// What is left of a text: its lines, numbered.
type Rest<'a> = Zip<RangeFrom<usize>, Lines<'a>>;

pub(super) async fn run(session: &mut Session<'_>, stdin: &mut dyn Read) -> Result<(), Failure> {
    let text = String::from_utf8(put_delete::value(None, None, stdin)?).map_err(|error| {
        let because = format!("standard input is not UTF-8: {}", error.utf8_error());
        Failure::usage(NOT_WRITTEN, because, "`quorate kv put KEY --file FILE` writes any value")
    })?;
    let branch = read(&text)?;
    let Branched { revision, succeeded, results } =
        put_delete::decide(&session.client, NOT_WRITTEN, branch.clone()).await?;
    Ok(print::branch(&branch, succeeded, results.as_deref(), revision, &mut session.console)?)
}

fn read(text: &str) -> Result<Branch, Failure> {
    let mut rest = (1..).zip(text.lines());
    let branch = transaction(&mut rest, MAX_DEPTH)?;
    if let Some((number, _)) = rest.find(|(_, line)| !line.trim().is_empty()) {
        return Err(Failure::usage(at(number), "nothing was expected behind the third part", PARTS));
    }
    if branch == Branch::new() {
        return Err(Failure::usage(NOT_WRITTEN, "standard input says nothing", PARTS));
    }
    match branch.check() {
        Ok(()) => Ok(branch),
        Err(limit) => Err(Failure::usage(NOT_WRITTEN, limit.to_string(), "divide it into several transactions")),
    }
}

/// Reads the three parts of a transaction. With those within, it may be `depth` deep.
fn transaction(rest: &mut Rest<'_>, depth: usize) -> Result<Branch, Failure> {
    let mut compares = Vec::new();
    while let Some((number, line)) = next(rest) {
        compares.push(comparison(line, &at(number))?);
    }
    Ok(Branch { compares, then: operations(rest, depth)?, otherwise: operations(rest, depth)? })
}

fn operations(rest: &mut Rest<'_>, depth: usize) -> Result<Vec<Operation>, Failure> {
    let mut operations = Vec::new();
    while let Some((number, line)) = next(rest) {
        operations.push(match line {
            "txn" if depth > 1 => Operation::Branch(transaction(rest, depth - 1)?),
            "txn" => return Err(Failure::usage(at(number), BranchError::Depth.to_string(), PARTS)),
            _ => operation(line, &at(number))?,
        });
    }
    Ok(operations)
}

/// The next line of a part; `None` at the empty one that ends it.
fn next<'a>(rest: &mut Rest<'a>) -> Option<(usize, &'a str)> {
    rest.next().map(|(number, line)| (number, line.trim())).filter(|(_, line)| !line.is_empty())
}

/// What did not happen, because of which line.
fn at(number: usize) -> String {
    format!("{NOT_WRITTEN}: line {number} makes no sense")
}

/// Reads a compare. `what` is what did not happen if it is none.
fn comparison(line: &str, what: &str) -> Result<Comparison, Failure> {
    let (name, operator, target) = compared(line)
        .ok_or_else(|| Failure::usage(what, "a compare was expected, such as mod(\"KEY\") = \"0\"", COMPARES))?;
    Ok(Comparison { range: KeyRange::key(&key(&name, what)?), operator, target })
}

/// The key of a compare, and how it is compared with what.
fn compared(line: &str) -> Option<(String, Operator, Target)> {
    let (property, rest) = line.split_once('(')?;
    let [name, bracket, operator, value] = <[String; 4]>::try_from(words(rest)?).ok()?;
    let operator = match (bracket.as_str(), operator.as_str()) {
        (")", "=") => Operator::Equal,
        (")", "!=") => Operator::NotEqual,
        (")", "<") => Operator::Less,
        (")", ">") => Operator::Greater,
        _ => return None,
    };
    let target = match property.trim_end() {
        "version" | "ver" => Target::Version(value.parse().ok()?),
        "create" | "c" => Target::Created(Revision(value.parse().ok()?)),
        "mod" | "m" => Target::Modified(Revision(value.parse().ok()?)),
        "value" | "val" => Target::Value(Document(value.into())),
        "lease" => Target::Lease(LeaseId::new(u64::from_str_radix(&value, 16).ok()?)),
        _ => return None,
    };
    Some((name, operator, target))
}

/// Reads what is to be done, as it would follow `quorate kv`. `what` is what did not happen if that makes no sense.
fn operation(line: &str, what: &str) -> Result<Operation, Failure> {
    let wrong = |because: &str| Failure::usage(what, because, "do put KEY VALUE, get KEY, delete KEY, or txn");
    let words = words(line)
        .ok_or_else(|| wrong("a quote has no end, or a \\ in it that is not \\n, \\r, \\t, \\\\ or \\\""))?;
    let request = KvRequest::try_parse_from(words).map_err(|error| {
        // What follows the first paragraph is about a command line.
        let said = error.to_string();
        let first = said.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
        wrong(&first.split_whitespace().collect::<Vec<_>>().join(" "))
    })?;
    Ok(match request {
        KvRequest::Get(asked) => Operation::Query(get::query(&asked, what)?),
        KvRequest::Put { key: name, value, lease, previous } => {
            Operation::Put { key: key(&name, what)?, document: Document(value.into()), lease, previous }
        }
        KvRequest::Delete { keys, previous } => Operation::Delete { range: range(&keys, what)?, previous },
    })
}

/// The words of a line, as etcdctl divides it: by spaces, unless they are within quotes. `None` if a quote does not end, or if what is
/// escaped in it is not known.
fn words(line: &str) -> Option<Vec<String>> {
    let (mut words, mut rest) = (Vec::new(), line.chars());
    while let Some(first) = rest.find(|character| !character.is_whitespace()) {
        let mut word = String::new();
        match first {
            '"' | '\'' => loop {
                word.push(match rest.next()? {
                    quote if quote == first => break,
                    '\\' if first == '"' => match rest.next()? {
                        'n' => '\n',
                        'r' => '\r',
                        't' => '\t',
                        same @ ('\\' | '"') => same,
                        _ => return None,
                    },
                    other => other,
                });
            },
            _ => {
                word.push(first);
                word.extend(rest.by_ref().take_while(|character| !character.is_whitespace()));
            }
        }
        words.push(word);
    }
    Some(words)
}
