//! Why a service is not reachable.
//!
//! Invariant: it is judged by the same endpoints that names and connections follow.

use quorate_objects::{
    endpoints::{self, ServiceAddress},
    kinds::PODS,
    object::Object,
};

use super::{
    context::{Scene, Story, leaving},
    pod,
};
use crate::output::object_name;

pub(super) fn tell(scene: &Scene, service: &Object, story: &mut Story) {
    let name = object_name(service);
    if let Some(leaving) = leaving(scene, service) {
        story.tell(0, &leaving);
    }
    let all = endpoints::derive(&scene.objects);
    let found = all.iter().find(|found| found.name == service.name() && Some(&*found.namespace) == service.namespace());
    let Some(found) = found else { return story.tell(0, &format!("{name} is not understood by this version")) };
    if let ServiceAddress::Name(other) = &found.address {
        return story.tell(0, &format!("{name} is another name for {other}"));
    }
    let selector = service.strings(&["spec", "selector"]);
    if selector.is_empty() {
        return story.tell(0, &format!("{name} leads nowhere: it has no selector"));
    }
    let ready = found.pods.iter().filter(|pod| pod.ready).count();
    let labels: Vec<_> = selector.iter().map(|(label, value)| format!("{label}={value}")).collect();
    let selected: Vec<&Object> = scene
        .objects
        .list(&PODS)
        .map(|stored| &stored.object)
        .filter(|pod| pod.namespace() == service.namespace())
        .filter(|pod| selector.iter().all(|(label, value)| pod.label(label) == Some(value)))
        .collect();
    if selected.is_empty() {
        return story.tell(0, &format!("{name} leads nowhere: no pod has the labels {}", labels.join(",")));
    }
    story.tell(0, &format!("{name}: {ready} of {} pods behind it are ready", selected.len()));
    if found.address == ServiceAddress::Pending {
        story.tell(1, "it has no address yet");
    }
    for port in found.ports.iter().filter(|port| port.endpoints.is_empty() && !found.pods.is_empty()) {
        let port = port.name.as_ref().map_or_else(|| port.port.to_string(), |name| format!("{} ({name})", port.port));
        story.tell(1, &format!("port {port} leads nowhere: no container names the port that it targets"));
    }
    for unready in selected.into_iter().filter(|pod| !pod::is_well(pod)) {
        pod::tell(scene, unready, 1, story);
    }
}
