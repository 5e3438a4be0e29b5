//! Node selectors and node affinity.
//!
//! Evaluates required and preferred terms, and pins a pod to one node. The scheduler and the
//! DaemonSet controller share these rules. An affinity that cannot be parsed is an error and is
//! never treated as "any node".

use quorate_objects::{
    k8s::api::core::v1::{NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, PreferredSchedulingTerm},
    meta::selector::{Requirement, Selector},
    object::Object,
};
use serde_json::{Value, json};

use crate::{object::edit::decode, spec_error::SpecError};

/// Path of the required node affinity in a pod.
const REQUIRED: [&str; 4] = ["spec", "affinity", "nodeAffinity", "requiredDuringSchedulingIgnoredDuringExecution"];

/// The only node field that `matchFields` supports.
const NAME: &str = "metadata.name";

/// A pod's constraints on the labels and name of its node.
#[derive(Debug, Default)]
pub(crate) struct NodeAffinity {
    selector: Selector,
    /// Required terms. If present, at least one must match.
    terms: Option<Vec<Term>>,
    /// Preferred terms with their weights.
    preferred: Vec<(i64, Term)>,
}

/// Requirements that must all match. As in Kubernetes, an empty term matches no node.
#[derive(Debug)]
struct Term {
    labels: Vec<Requirement>,
    names: Vec<NameRequirement>,
}

/// An `In` or `NotIn` requirement on the node name.
#[derive(Debug)]
struct NameRequirement {
    is_in: bool,
    names: Vec<String>,
}

impl NodeAffinity {
    /// Parses the node selector and node affinity of a pod.
    ///
    /// # Errors
    /// Fails if the affinity is malformed or invalid.
    pub(crate) fn from_pod(pod: &Object) -> Result<Self, SpecError> {
        let spec = pod.as_pod().spec();
        let selector = Selector::from_labels(spec.node_selector());
        let terms = Self::from_node_selector(spec.required_node_affinity())?.terms;
        let preferred: Option<Vec<PreferredSchedulingTerm>> =
            decode(spec.preferred_node_affinity()).map_err(SpecError::malformed("node affinity"))?;
        let preferred = preferred.into_iter().flatten();
        let preferred = preferred.map(|rule| Ok((i64::from(rule.weight), Term::parse(rule.preference)?)));
        Ok(Self { selector, terms, preferred: preferred.collect::<Result<_, SpecError>>()? })
    }

    /// Parses a `NodeSelector` as a required affinity. Without one, every node is allowed.
    ///
    /// # Errors
    /// Fails if the selector is malformed or invalid.
    pub(crate) fn from_node_selector(selector: Option<&Value>) -> Result<Self, SpecError> {
        if selector.is_none_or(Value::is_null) {
            return Ok(Self::default());
        }
        let required: NodeSelector = decode(selector).map_err(SpecError::malformed("node affinity"))?;
        let terms = required.node_selector_terms.into_iter().map(Term::parse).collect::<Result<_, SpecError>>()?;
        Ok(Self { terms: Some(terms), ..Self::default() })
    }

    /// Returns whether a node matches `nodeSelector`.
    pub(crate) fn selects(&self, node: &Object) -> bool {
        self.selector.selects(node)
    }

    /// Returns whether a node matches the required affinity.
    pub(crate) fn allows(&self, node: &Object) -> bool {
        self.terms.as_ref().is_none_or(|terms| terms.iter().any(|term| term.matches(node)))
    }

    /// Returns a node's score: the sum of the weights of the preferred terms that it matches.
    pub(crate) fn preference(&self, node: &Object) -> i64 {
        self.preferred.iter().filter(|(_, term)| term.matches(node)).map(|(weight, _)| weight).sum()
    }
}

fn label_requirement(rule: NodeSelectorRequirement) -> Result<Requirement, SpecError> {
    Requirement::new(&rule.key, &rule.operator, &rule.values.unwrap_or_default()).map_err(SpecError::NodeAffinity)
}

fn name_requirement(rule: NodeSelectorRequirement) -> Result<NameRequirement, SpecError> {
    if rule.key != NAME {
        return Err(SpecError::NodeField { field: rule.key });
    }
    let is_in = match rule.operator.as_str() {
        "In" => true,
        "NotIn" => false,
        _ => return Err(SpecError::NodeNameOperator { operator: rule.operator }),
    };
    Ok(NameRequirement { is_in, names: rule.values.unwrap_or_default() })
}

impl Term {
    fn parse(term: NodeSelectorTerm) -> Result<Self, SpecError> {
        let labels = term.match_expressions.into_iter().flatten().map(label_requirement);
        let names = term.match_fields.into_iter().flatten().map(name_requirement);
        Ok(Self { labels: labels.collect::<Result<_, SpecError>>()?, names: names.collect::<Result<_, SpecError>>()? })
    }

    fn matches(&self, node: &Object) -> bool {
        let named = |rule: &NameRequirement| rule.names.iter().any(|name| name == node.name()) == rule.is_in;
        !(self.labels.is_empty() && self.names.is_empty())
            && self.labels.iter().all(|rule| rule.holds(node.label(rule.label())))
            && self.names.iter().all(named)
    }
}

/// Pins a pod to a node by replacing its required affinity
/// (`ReplaceDaemonSetPodNodeNameNodeAffinity` in Kubernetes).
pub(crate) fn pin(pod: &mut Object, node: &str) {
    pod.set(&REQUIRED, only_node(node));
}

/// Returns a `NodeSelector` that matches one node.
pub(crate) fn only_node(node: &str) -> Value {
    let term = json!({"matchFields": [{"key": NAME, "operator": "In", "values": [node]}]});
    json!({"nodeSelectorTerms": [term]})
}

/// Returns the node that a pod is pinned to.
pub(crate) fn pinned_to(pod: &Object) -> Option<&str> {
    let terms = pod.as_pod().spec().required_node_affinity()?.get("nodeSelectorTerms")?;
    let [term] = terms.as_array()?.as_slice() else { return None };
    let [field] = term.get("matchFields")?.as_array()?.as_slice() else { return None };
    let is = |name: &str, text: &str| field.get(name).and_then(Value::as_str) == Some(text);
    match field.get("values")?.as_array()?.as_slice() {
        [name] if is("key", NAME) && is("operator", "In") => name.as_str(),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{node, pod};

    fn required_affinity(terms: &Value) -> Result<NodeAffinity, SpecError> {
        let mut pod = Object::from_value(pod("a")).unwrap();
        pod.set(&REQUIRED, json!({ "nodeSelectorTerms": terms }));
        NodeAffinity::from_pod(&pod)
    }

    #[test]
    fn required_affinity_matches_like_kubernetes() {
        let mut labelled = node("n1");
        labelled["metadata"]["labels"] = json!({"zone": "a", "disks": "4"});
        let labelled = Object::from_value(labelled).unwrap();
        let rule =
            |key: &str, operator: &str, values: &[&str]| json!({"key": key, "operator": operator, "values": values});
        let labels = |rules: &[Value]| json!([{ "matchExpressions": rules }]);
        let names = |operator: &str, names: &[&str]| json!([{"matchFields": [rule(NAME, operator, names)]}]);
        for (terms, allowed) in [
            (labels(&[rule("zone", "In", &["a", "b"])]), true),
            (labels(&[rule("zone", "NotIn", &["a"])]), false),
            (labels(&[rule("rack", "NotIn", &["a"])]), true),
            (labels(&[rule("zone", "Exists", &[])]), true),
            (labels(&[rule("zone", "DoesNotExist", &[])]), false),
            (labels(&[rule("disks", "Gt", &["3"])]), true),
            (labels(&[rule("disks", "Lt", &["4"])]), false),
            (labels(&[rule("zone", "Gt", &["3"])]), false),
            (labels(&[rule("zone", "In", &["a"]), rule("disks", "Lt", &["4"])]), false),
            (names("In", &["n1", "n2"]), true),
            (names("In", &["n2"]), false),
            (names("NotIn", &["n1"]), false),
            (names("In", &[&"n".repeat(200)]), false),
            (json!([{}]), false),
            (json!([{}, {"matchFields": [rule(NAME, "In", &["n1"])]}]), true),
        ] {
            assert_eq!(required_affinity(&terms).unwrap().allows(&labelled), allowed, "{terms}");
        }
    }

    #[test]
    fn preference_sums_weights_of_matching_terms() {
        let mut pod = Object::from_value(pod("a")).unwrap();
        let rule = |weight: i64, zone: &str| json!({"weight": weight, "preference": {"matchExpressions": [{"key": "zone", "operator": "In", "values": [zone]}]}});
        let path = ["spec", "affinity", "nodeAffinity", "preferredDuringSchedulingIgnoredDuringExecution"];
        pod.set(&path, json!([rule(10, "a"), rule(5, "a"), rule(20, "b"), {"weight": 100, "preference": {}}]));
        let mut labelled = node("n1");
        labelled["metadata"]["labels"] = json!({"zone": "a"});
        assert_eq!(NodeAffinity::from_pod(&pod).unwrap().preference(&Object::from_value(labelled).unwrap()), 15);
    }

    #[test]
    fn invalid_affinity_is_an_error() {
        let error_for = |terms: Value| required_affinity(&terms).unwrap_err().to_string();
        assert_eq!(
            error_for(json!([{"matchFields": [{"key": "spec.podCIDR", "operator": "In", "values": ["x"]}]}])),
            "invalid node affinity: unsupported node field selector `spec.podCIDR`"
        );
        assert_eq!(
            error_for(json!([{"matchFields": [{"key": NAME, "operator": "Exists"}]}])),
            "invalid node affinity: `metadata.name` supports only In and NotIn, got `Exists`"
        );
        assert!(error_for(json!("n1")).starts_with("failed to parse node affinity: "));
    }

    #[test]
    fn pinned_pod_matches_only_its_node() {
        let mut pinned = Object::from_value(pod("a")).unwrap();
        assert_eq!(pinned_to(&pinned), None);
        pin(&mut pinned, "n2");
        assert_eq!(pinned_to(&pinned), Some("n2"));
        let affinity = NodeAffinity::from_pod(&pinned).unwrap();
        let nodes = ["n1", "n2"].map(|name| Object::from_value(node(name)).unwrap());
        assert_eq!(nodes.map(|node| affinity.allows(&node)), [false, true]);
    }
}
