//! `quorate kv txn`: conditional transactions in etcdctl's syntax.
//!
//! The input has three sections, each ended by an empty line or the end of input: comparisons,
//! operations on success, and operations on failure. The operation `txn` is followed by the three
//! sections of a nested transaction.
//!
//! The entire input is validated before anything is sent. An error names the line and what was
//! expected.

use std::{io::Read, iter::Zip, ops::RangeFrom, str::Lines};

use clap::Parser as _;
use quorate_args::TxnLine;
use quorate_client::{error::CliError, session::Session};
use quorate_proto::kv::{
    conditional_txn::{
        Comparison, ConditionalTxn, ConditionalTxnError, ConditionalTxnResult, MAX_DEPTH, Operation, Operator, Target,
    },
    lease::LeaseId,
    range::KeyRange,
    txn::{Document, Revision},
};

use super::{WRITE_FAILED, get, parse_key, parse_range, print, put_delete};

/// Hint for input with an invalid structure.
const STRUCTURE_HINT: &str = "write the comparisons, an empty line, the operations on success, an empty line, and \
    the operations on failure";

/// Hint for an invalid comparison.
const COMPARISON_HINT: &str = "compare version, create, mod, value or lease with =, !=, < or >; start with an empty \
    line if there are no comparisons";

/// The remaining input lines, with their numbers.
type NumberedLines<'a> = Zip<RangeFrom<usize>, Lines<'a>>;

pub(super) async fn run(session: &mut Session<'_>, stdin: &mut dyn Read) -> Result<(), CliError> {
    let text = quorate_client::input::decode(&put_delete::read_value(None, None, stdin)?).ok_or_else(|| {
        let because = "standard input is not UTF-8";
        CliError::usage(WRITE_FAILED, because, "use `quorate kv put KEY --file FILE` for binary values")
    })?;
    let branch = parse_input(&text)?;
    let ConditionalTxnResult { revision, succeeded, results } =
        put_delete::execute_txn(&session.client, WRITE_FAILED, branch.clone()).await?;
    Ok(print::txn_result(&branch, succeeded, results.as_deref(), revision, &mut session.console)?)
}

fn parse_input(text: &str) -> Result<ConditionalTxn, CliError> {
    let mut rest = (1..).zip(text.lines());
    let branch = transaction(&mut rest, MAX_DEPTH)?;
    if let Some((number, _)) = rest.find(|(_, line)| !line.trim().is_empty()) {
        return Err(CliError::usage(line_error(number), "unexpected input after the third section", STRUCTURE_HINT));
    }
    if branch == ConditionalTxn::new() {
        return Err(CliError::usage(WRITE_FAILED, "standard input is empty", STRUCTURE_HINT));
    }
    match branch.check() {
        Ok(()) => Ok(branch),
        Err(limit) => Err(CliError::usage(WRITE_FAILED, limit.to_string(), "split it into several transactions")),
    }
}

/// Parses the three sections of a transaction that may be nested up to `depth` levels, including
/// itself.
fn transaction(rest: &mut NumberedLines<'_>, depth: usize) -> Result<ConditionalTxn, CliError> {
    let mut compares = Vec::new();
    while let Some((number, line)) = next_line(rest) {
        compares.push(comparison(line, &line_error(number))?);
    }
    Ok(ConditionalTxn { compares, then: operations(rest, depth)?, otherwise: operations(rest, depth)? })
}

fn operations(rest: &mut NumberedLines<'_>, depth: usize) -> Result<Vec<Operation>, CliError> {
    let mut operations = Vec::new();
    while let Some((number, line)) = next_line(rest) {
        operations.push(match line {
            "txn" if depth > 1 => Operation::Nested(transaction(rest, depth - 1)?),
            "txn" => {
                return Err(CliError::usage(
                    line_error(number),
                    ConditionalTxnError::Depth.to_string(),
                    STRUCTURE_HINT,
                ));
            }
            _ => operation(line, &line_error(number))?,
        });
    }
    Ok(operations)
}

/// Returns the next line of a section, or `None` at the empty line that ends it.
fn next_line<'a>(rest: &mut NumberedLines<'a>) -> Option<(usize, &'a str)> {
    rest.next().map(|(number, line)| (number, line.trim())).filter(|(_, line)| !line.is_empty())
}

/// Returns the error summary for an invalid line.
fn line_error(number: usize) -> String {
    format!("{WRITE_FAILED}: line {number} is invalid")
}

/// Parses a comparison. `what` is the error summary if it is invalid.
fn comparison(line: &str, what: &str) -> Result<Comparison, CliError> {
    let (name, operator, target) = split_comparison(line)
        .ok_or_else(|| CliError::usage(what, "expected a comparison, such as mod(\"KEY\") = \"0\"", COMPARISON_HINT))?;
    Ok(Comparison { range: KeyRange::key(&parse_key(&name, what)?), operator, target })
}

/// Splits a comparison into its key, operator and target.
fn split_comparison(line: &str) -> Option<(String, Operator, Target)> {
    let (property, rest) = line.split_once('(')?;
    let [name, bracket, operator, value] = <[String; 4]>::try_from(split_words(rest)?).ok()?;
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

/// Parses an operation with the syntax of the `quorate kv` subcommands. `what` is the error summary
/// if it is invalid.
fn operation(line: &str, what: &str) -> Result<Operation, CliError> {
    let invalid = |because: &str| CliError::usage(what, because, "use put KEY VALUE, get KEY, delete KEY, or txn");
    let words = split_words(line)
        .ok_or_else(|| invalid("unterminated quote, or an escape other than \\n, \\r, \\t, \\\\ or \\\""))?;
    let request = TxnLine::try_parse_from(words).map_err(|error| {
        // Keep only the first paragraph of clap's error. The rest is command-line usage.
        let message = error.to_string();
        let first = message.trim_start_matches("error: ").split("\n\n").next().unwrap_or_default();
        invalid(&first.split_whitespace().collect::<Vec<_>>().join(" "))
    })?;
    Ok(match request {
        TxnLine::Get(query) => Operation::Query(get::query(&query, what)?),
        TxnLine::Put { key: name, value, lease, previous } => {
            Operation::Put { key: parse_key(&name, what)?, document: Document(value.into()), lease, previous }
        }
        TxnLine::Delete { keys, previous } => Operation::Delete { range: parse_range(&keys, what)?, previous },
    })
}

/// Splits a line at unquoted whitespace, as etcdctl does. Returns `None` for an unterminated quote
/// or an unknown escape.
fn split_words(line: &str) -> Option<Vec<String>> {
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
