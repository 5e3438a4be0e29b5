//! Table columns for horizontal pod autoscalers.

use quorate_objects::object::Object;
use serde_json::Value;

/// Maximum number of metrics shown. The rest are only counted.
const MAX_METRICS_SHOWN: usize = 2;

fn text<'a>(value: &'a Value, path: &str) -> Option<&'a str> {
    value.pointer(path)?.as_str()
}

/// Formats the autoscaler's scale target.
pub(crate) fn reference(autoscaler: &Object) -> String {
    let field_of = |field| autoscaler.text(&["spec", "scaleTargetRef", field]).unwrap_or_default();
    format!("{}/{}", field_of("kind"), field_of("name"))
}

/// Formats current and target usage, such as `cpu: 12%/50%`.
pub(crate) fn targets(autoscaler: &Object) -> String {
    let list = |path: &[&str]| autoscaler.items(path);
    let (metrics, measured) = (list(&["spec", "metrics"]), list(&["status", "currentMetrics"]));
    let mut texts: Vec<String> = metrics.iter().map(|metric| target(metric, measured)).collect();
    if texts.is_empty() {
        return super::NONE.to_owned();
    }
    let more = texts.len().saturating_sub(MAX_METRICS_SHOWN);
    texts.truncate(MAX_METRICS_SHOWN);
    let texts = texts.join(", ");
    if more > 0 { format!("{texts} + {more} more...") } else { texts }
}

fn target(metric: &Value, measured: &[Value]) -> String {
    let field = if metric.get("containerResource").is_some() { "/containerResource" } else { "/resource" };
    let field_of = |value: &Value, path: &str| value.pointer(&format!("{field}{path}")).cloned();
    let same =
        |value: &&Value| ["/name", "/container"].iter().all(|path| field_of(value, path) == field_of(metric, path));
    let found = measured.iter().find(same);
    let name = text(metric, &format!("{field}/name")).unwrap_or_default();
    let shown = |value: Option<Value>, unit: &str| match value {
        Some(Value::String(text)) => text,
        Some(number) => format!("{number}{unit}"),
        None => "<unknown>".to_owned(),
    };
    let (unit, path) = if field_of(metric, "/target/averageUtilization").is_some() {
        ("%", "averageUtilization")
    } else {
        ("", "averageValue")
    };
    let current = found.and_then(|found| field_of(found, &format!("/current/{path}")));
    format!("{name}: {}/{}", shown(current, unit), shown(field_of(metric, &format!("/target/{path}")), unit))
}
