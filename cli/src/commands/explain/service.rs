//! Service diagnosis: why a service is unreachable.
//!
//! The diagnosis derives the same endpoints that DNS and the service proxy use.

use quorate_objects::{
    endpoints::{self, ServiceAddress},
    kinds::PODS,
    object::Object,
};

use super::{
    context::{ExplainContext, Explanation, termination_summary},
    pod,
};
use crate::output::object_name;

pub(super) fn explain(context: &ExplainContext, service: &Object, explanation: &mut Explanation) {
    let name = object_name(service);
    if let Some(leaving) = termination_summary(context, service) {
        explanation.line(0, &leaving);
    }
    let all = endpoints::derive(&context.objects);
    let found = all.iter().find(|found| found.name == service.name() && Some(&*found.namespace) == service.namespace());
    let Some(found) = found else { return explanation.line(0, &format!("{name} is not supported by this version")) };
    if let ServiceAddress::Name(other) = &found.address {
        return explanation.line(0, &format!("{name} is an alias for {other}"));
    }
    let selector = service.strings(&["spec", "selector"]);
    if selector.is_empty() {
        return explanation.line(0, &format!("{name} has no endpoints: it has no selector"));
    }
    let ready = found.pods.iter().filter(|pod| pod.ready).count();
    let labels: Vec<_> = selector.iter().map(|(label, value)| format!("{label}={value}")).collect();
    let selected: Vec<&Object> = context
        .objects
        .list(&PODS)
        .map(|stored| &stored.object)
        .filter(|pod| pod.namespace() == service.namespace())
        .filter(|pod| selector.iter().all(|(label, value)| pod.label(label) == Some(value)))
        .collect();
    if selected.is_empty() {
        return explanation
            .line(0, &format!("{name} has no endpoints: no pod matches the selector {}", labels.join(",")));
    }
    explanation.line(0, &format!("{name}: {ready} of {} selected pods are ready", selected.len()));
    if found.address == ServiceAddress::Pending {
        explanation.line(1, "it has no cluster IP yet");
    }
    for port in found.ports.iter().filter(|port| port.endpoints.is_empty() && !found.pods.is_empty()) {
        let port = port.name.as_ref().map_or_else(|| port.port.to_string(), |name| format!("{} ({name})", port.port));
        explanation.line(1, &format!("port {port} has no endpoints: no container declares its named target port"));
    }
    for unready in selected.into_iter().filter(|pod| !pod::is_healthy(pod)) {
        pod::explain(context, unready, 1, explanation);
    }
}
