use proptest::{prelude::*, test_runner::RngSeed};
use serde_json::json;

use super::{limits::MAX_EXPRESSION_COST, *};

fn run(source: &str) -> Result<Value, String> {
    let object = json!({"a": 1, "namespace": "x", "b-c": 2, "list": [3, 1, 2], "map": {"k": "v"}, "none": null});
    let program = Program::compile(source, &["self"]).map_err(|error| error.to_string())?;
    program.evaluate(&[("self", from_json(&object))], &mut Budget::default()).map_err(|error| error.to_string())
}

#[test]
fn language_and_libraries_follow_the_specification() {
    for source in [
        "1 + 2 * 3 == 7 && 7 / 2 == 3 && -7 % 4 == -3 && 2 - -1 == 3 && 1.5e1 == 15 && 0x10u == 16u && .5 < 1",
        "-9223372036854775808 < 0 && !!true && -self.a == -1 // comment",
        r#"'a\n\x41\u00e9' == "a\012Aé" && r'\d' == '\\d' && '''a'b''' == "a'b" && size(b'\xff') == 1"#,
        "(self.missing || true) && !(self.missing && false) && (self.a > 0 ? 'y' : self.missing) == 'y'",
        "has(self.a) && !has(self.map.other) && self.__namespace__ == 'x' && self.b__dash__c == 2",
        "self.list[0] == 3 && self.map['k'] == 'v' && 2 in self.list && 'k' in self.map && self.none == null",
        "self.list.all(x, x > 0) && self.list.exists(x, x == 2) && self.list.exists_one(x, x > 2)",
        "self.list.filter(x, x > 1).map(x, x * 2) == [6, 4] && self.list.map(x, x > 2, -x) == [-3]",
        "self.map.all(k, k == 'k') && self.map.all(k, v, v == 'v') && self.list.exists(i, x, i == 2 && x == 2)",
        "self.map.transformMap(k, v, k + v) == {'k': 'kv'} && self.list.transformList(i, x, i) == [0, 1, 2]",
        "self.?map.?other.orValue(1) == 1 && self.?map.k.value() == 'v' && !self.?x.y.z.hasValue()",
        "self.list[?9].or(optional.of(2)).optMap(x, x + 1).value() == 3 && [?self.?x, 1] == [1] && {?1: self.?x} == {}",
        "type(self.a) == int && type('') == string && type(1.0) != int && dyn(1) == 1 && size('é') == 1",
        "int('4') == 4 && string(4) == '4' && double(1) == 1.0 && string(true) == 'true' && bool('true')",
        "'a,b'.split(',').join('-') == 'a-b' && 'Ab'.lowerAscii().replace('b', 'c').substring(1) == 'c'",
        "'abc'.contains('b') && 'abc'.startsWith('a') && 'abc'.indexOf('c') == 2 && '%s=%d'.format(['a', 1]) == 'a=1'",
        r"'a12'.matches('^a\\d+$') && 'a1b22'.find('[0-9]+') == '1' && 'a1b22'.findAll('[0-9]+') == ['1', '22']",
        "self.list.sum() == 6 && self.list.max() == 3 && self.list.sort().isSorted() && sets.contains(self.list, [1])",
        "duration('1m30s') > duration('1m') && duration('1m').getSeconds() == 60 && string(duration('1.5s')) == '1.5s'",
        "timestamp('2027-01-01T00:00:00Z') + duration('24h') == timestamp('2027-01-02T00:00:00Z')",
        "isURL('https://a.b/c') && url('https://a.b:1/c').getHostname() == 'a.b' && !isURL('::')",
        "isIP('::1') && ip('10.0.0.1').family() == 4 && cidr('10.0.0.0/8').containsIP('10.1.1.1')",
        "quantity('1Ki').add(1).asInteger() == 1025 && quantity('500m').isLessThan(quantity('1')) && !isQuantity('x')",
        "semver('1.2.3').isGreaterThan(semver('1.2.0')) && format.dns1123Label().validate('A').hasValue()",
    ] {
        assert_eq!(run(source), Ok(Value::Bool(true)), "{source}");
    }
}

#[test]
fn errors_name_their_cause() {
    for (source, message) in [
        ("self.a +", "Syntax error: expected an operand at offset 8"),
        ("self = 42", "Syntax error: unexpected character"),
        ("other.a", "undeclared reference to `other`"),
        ("self.frobnicate()", "undeclared reference to `frobnicate`"),
        ("size(1, 2)", "wrong number of arguments for `size`"),
        ("'abc", "unterminated string"),
        ("self.missing", "no such key: missing"),
        ("self.a + 'x'", "no such overload: `+` applied to (int, string)"),
        ("9223372036854775807 + 1", "Overflow"),
        ("duration('1d')", "`1d` is not a valid duration"),
    ] {
        let error = run(source).unwrap_err();
        assert!(error.contains(message), "{source}: {error}");
    }
}

#[test]
fn deep_expressions_are_rejected() {
    for (source, message) in [
        (format!("{}1{}", "(".repeat(10_000), ")".repeat(10_000)), "nested more than 32 levels"),
        (format!("{}true", "!".repeat(10_000)), "chains more than 100 operations"),
        (format!("1{}", "+1".repeat(10_000)), "chains more than 100 operations"),
        (format!("self{}", ".a".repeat(10_000)), "chains more than 100 operations"),
        (format!("[1]{}", ".map(x, [[[[[[[[x]]]]]]]])".repeat(90)), "nested more than 160 levels"),
        ("1".repeat(200_000), "exceeds the limit of 100000 bytes"),
    ] {
        assert!(run(&source).unwrap_err().contains(message), "{message}");
    }
    assert_eq!(run(&format!("true{}", " && true".repeat(10_000))), Ok(Value::Bool(true)));
    assert_eq!(run(&format!("0{}", "+1".repeat(99))), Ok(Value::Int(99)));
}

#[test]
fn costly_expressions_hit_the_cost_limit() {
    for source in [
        "lists.range(9223372036854775807)".to_owned(),
        "lists.range(999).all(a, lists.range(999).all(b, lists.range(999).all(c, true))) || true".to_owned(),
        format!("['ab']{}", ".map(x, x + x)".repeat(60)),
        format!("[1]{}", ".map(x, [x, x])".repeat(60)),
        format!("['abcdefgh']{}", ".map(x, x.replace('', x))".repeat(9)),
        "lists.range(9999).distinct()".to_owned(),
    ] {
        assert_eq!(run(&source), Err(EvaluationError::CostLimit.to_string()), "{source}");
    }
}

#[test]
fn selections_list_the_fields_of_a_variable() {
    let program = Program::compile("has(self.a.b) && self.c.all(self, self.d)", &["self", "oldSelf"]).unwrap();
    assert_eq!(program.selections("self"), [vec!["c"], vec!["a", "b"]]);
    assert!(program.selections("oldSelf").is_empty());
}

/// Values at the edges of each type.
const EDGE_VALUES: [&str; 27] = [
    "0",
    "-1",
    "9223372036854775807",
    "-9223372036854775808",
    "18446744073709551615u",
    "0.0 / 0.0",
    "1e308",
    "''",
    "'123é-é1-é1T1é:é1:é1Z'",
    "'%.99999999999f %.99e'",
    "'1e-2147483648'",
    "b''",
    "null",
    "int",
    "[]",
    "[9223372036854775807, 1, 0.0 / 0.0, [int]]",
    "[[1.5], {1: null}, optional.none()]",
    "{'a': 1}",
    "optional.of([1])",
    "duration('9999999999999h9999999999999h')",
    "timestamp('0000-01-01T00:00:00+23:59')",
    "quantity('7Ei')",
    "cidr('::/0')",
    "ip('1.1.1.1')",
    "url('/a')",
    "semver('1.0.0')",
    "format.datetime()",
];

#[test]
fn no_function_or_operator_panics_on_edge_values() {
    let values = EDGE_VALUES.map(|source| run(source).unwrap_or_else(|error| panic!("{source}: {error}")));
    let mut successes = 0;
    for function in library::all() {
        for count in function.arity.clone() {
            // Later arguments are indexes and limits, for which the first values suffice.
            let choices = |position| if position < 2 { &values[..] } else { &values[..4] };
            let combinations = (0..count).fold(vec![Vec::new()], |prefixes: Vec<Vec<Value>>, position| {
                let extended =
                    prefixes.iter().flat_map(|prefix| choices(position).iter().map(move |value| (prefix, value)));
                extended.map(|(prefix, value)| prefix.iter().chain([value]).cloned().collect()).collect()
            });
            let call = |arguments: &&Vec<Value>| function.call(arguments, &mut Budget(MAX_EXPRESSION_COST)).is_ok();
            successes += combinations.iter().filter(call).count();
        }
    }
    for source in ["a + b", "a - b", "a * b", "a / b", "a % b", "a < b", "a == b", "a in b", "a[b]", "{a: b}", "-a"] {
        let program = Program::compile(source, &["a", "b"]).unwrap();
        for (a, b) in values.iter().flat_map(|a| values.iter().map(move |b| (a.clone(), b.clone()))) {
            successes += usize::from(program.evaluate(&[("a", a), ("b", b)], &mut Budget::default()).is_ok());
        }
    }
    assert!(successes > 1_000, "{successes}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2_000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn arbitrary_source_gives_the_same_result_twice(
        source in r#"(self|\.|a|list|all|map|has|size|x|,|\(|\)|\[|\]|\{|\}|\?|:|-|!|&&|==|in| |1|0x|e|u|'|"|r|b|\\|é){0,14}"#,
    ) {
        prop_assert_eq!(run(&source).is_ok(), run(&source).is_ok());
    }
}
