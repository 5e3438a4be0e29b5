//! Ingress diagnosis: follows a request from the controller through the certificate, the Service and
//! its port to the containers.
//!
//! The first line names the first broken link. The lines below show every link.

use std::collections::BTreeSet;

use quorate_client::output::object_name;
use quorate_mesh::WebCertificateInfo;
use quorate_objects::{
    diagnosis::Finding,
    kinds::{PODS, SECRETS},
    object::Object,
};
use quorate_problems::certificate::{Certificate, CertificateError};
use quorate_problems::{
    certificate,
    ingress::{self, Backend, Route},
    service as service_checks,
};
use quorate_proto::rpc::problem::Severity;
use quorate_routing::{ingress::TlsEntry, ingress_findings::check_annotations};
use serde_json::Value;

use super::{
    context::{ExplainContext, Explanation, termination_summary},
    listening::PortState,
    service,
};

/// The reason of a node's problem while its task `ingress` fails.
const PROXY_FAILING: &str = "IngressFailing";

/// The links of an Ingress, in the order in which a request meets them.
#[derive(Default)]
struct Trace {
    lines: Explanation,
    first_broken: Option<String>,
    /// The first link that may be broken, or will be.
    first_doubtful: Option<String>,
    /// The Services whose pods have been explained.
    explained: BTreeSet<String>,
}

impl Trace {
    fn add(&mut self, depth: usize, finding: &Finding) {
        let first = match finding.severity {
            Severity::Error => &mut self.first_broken,
            Severity::Warning => &mut self.first_doubtful,
        };
        first.get_or_insert_with(|| finding.cause.clone());
        self.lines.finding(depth, finding);
    }
}

pub(super) fn explain(context: &ExplainContext, object: &Object, explanation: &mut Explanation) {
    let inspector = context.inspector();
    let mut trace = Trace::default();
    if let Some(finding) = ingress::check_class(inspector, object) {
        trace.add(1, &finding);
    }
    for finding in context.node_findings(&[PROXY_FAILING]) {
        trace.add(1, &finding);
    }
    for entry in ingress::own_tls_entries(inspector, object) {
        trace_certificate(context, object, &entry, &mut trace);
    }
    for finding in check_annotations(inspector, object) {
        trace.add(1, &finding);
    }
    for route in ingress::routes(object) {
        trace_route(context, object, &route, &mut trace);
    }
    let name = object_name(object);
    // Only the leader can see conflicts with other namespaces.
    let first = trace.first_broken.as_ref().or(context.leader_reasons.first()).or(trace.first_doubtful.as_ref());
    let headline = match first {
        Some(cause) => format!("{name}: {cause}"),
        None if context.is_complete() => format!("{name}: no link is broken"),
        None => format!("{name}: none of the checked links is broken"),
    };
    explanation.line(0, &termination_summary(context, object).unwrap_or(headline));
    explanation.append(&trace.lines);
}

fn trace_certificate(context: &ExplainContext, object: &Object, entry: &TlsEntry, trace: &mut Trace) {
    let inspector = context.inspector();
    if !inspector.knows(&SECRETS) {
        return;
    }
    let missing = ingress::check_tls_secret(inspector, object, entry);
    match missing.or_else(|| certificate::check(inspector, object, entry, read_certificate)) {
        Some(finding) => trace.add(1, &finding),
        None => {
            let secret = entry.secret.as_deref().unwrap_or_default();
            let hosts = entry.hosts.join(", ");
            trace.lines.line(1, &format!("the certificate in the Secret `{secret}` is valid for {hosts}"));
        }
    }
}

fn trace_route(context: &ExplainContext, object: &Object, route: &Route<'_>, trace: &mut Trace) {
    let requests = &route.requests;
    match ingress::follow(context.inspector(), object, route) {
        Backend::Unknown => trace.lines.line(1, &format!("{requests}: its backend was not checked")),
        Backend::Broken(mut finding) => {
            finding.cause = format!("{requests}: {}", finding.cause);
            trace.add(1, &finding);
        }
        Backend::Service { service, port } => {
            let number = port.map(|port| format!(", port {}", port["port"])).unwrap_or_default();
            trace.lines.line(1, &format!("{requests} leads to {}{number}", object_name(service)));
            trace_service(context, service, port, trace);
        }
    }
}

fn trace_service(context: &ExplainContext, backend: &Object, port: Option<&Value>, trace: &mut Trace) {
    let inspector = context.inspector();
    let pods = service_checks::selected_pods(inspector, backend);
    let port_finding = match port.and_then(|port| context.port_tests.state(backend, port, &pods)) {
        Some(PortState::Open(text)) => {
            trace.lines.line(2, &text);
            None
        }
        Some(PortState::Closed(finding)) => Some(finding),
        None => port.and_then(|port| service_checks::check_port(backend, port, &pods)),
    };
    let name = object_name(backend);
    if let Some(mut finding) = port_finding {
        finding.cause = format!("{name}: {}", finding.cause);
        trace.add(2, &finding);
    }
    if !trace.explained.insert(name) {
        return;
    }
    service::explain_pods(context, backend, 2, &mut trace.lines);
    if inspector.knows(&PODS)
        && let Some(cause) = service::outage(context, backend)
    {
        trace.first_broken.get_or_insert(cause);
    }
}

fn read_certificate(secret: &Object) -> Result<Certificate, CertificateError> {
    let (chain, key) = certificate::key_pair(secret)?;
    let WebCertificateInfo { hosts, not_before, not_after, .. } =
        WebCertificateInfo::of_key_pair(&chain, &key).map_err(|error| CertificateError::Rejected(Box::new(error)))?;
    Ok(Certificate { hosts, not_before, not_after })
}
