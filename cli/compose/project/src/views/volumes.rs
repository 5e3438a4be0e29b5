//! `quorate compose volumes`: list the claims and bind mounts of a project.

use std::collections::{BTreeMap, BTreeSet};

use quorate_args::compose::ComposeVolumes;
use quorate_client::{
    error::CliError,
    output::object_name,
    session::{Filter, Session},
};
use quorate_commands::compose_state::inventory::{self, WORKLOAD_KINDS};
use quorate_compose::{Options, PROJECT_LABEL};
use quorate_objects::{accessors::Volume, compose::is_pin_claim, kinds::PERSISTENTVOLUMECLAIMS, object::Object};
use quorate_proto::error::{ApiError, Reason};
use quorate_storage::in_place::InPlace;
use serde_json::{Value, json};

use crate::ps::{
    self,
    template::{self, Field, Template},
};

const FIELDS: &[Field] =
    &[("Driver", "DRIVER"), ("Name", "VOLUME NAME"), ("Mountpoint", "MOUNTPOINT"), ("Services", "SERVICES")];

const TABLE: &str = "table {{.Driver}}\t{{.Name}}\t{{.Mountpoint}}\t{{.Services}}";

/// The cell of a value that does not exist.
const NONE: &str = "<none>";

/// The storage behind a mount. Claims sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Source<'a> {
    Claim(&'a str),
    /// A path that belongs to no volume in place.
    HostPath(&'a str),
}

/// The services that mount each source.
type Mounts<'a> = BTreeMap<Source<'a>, BTreeSet<&'a str>>;

pub(crate) async fn run(
    session: &mut Session<'_>,
    options: &Options,
    project: &str,
    arguments: &ComposeVolumes,
) -> Result<(), CliError> {
    let format = if template::is_default(&arguments.format) { TABLE } else { arguments.format.as_str() };
    let template = Template::parse(format, FIELDS)?;
    let entries = ps::list(session, options, project, &arguments.services).await?;
    let services: BTreeMap<&str, &str> =
        entries.iter().map(|entry| (entry.container.as_str(), entry.service.as_str())).collect();
    let workloads = inventory::list(session, project, WORKLOAD_KINDS).await?;
    // An external volume lacks the project's label.
    let claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    let own: Vec<&Object> = claims.iter().filter(|claim| claim.label(PROJECT_LABEL) == Some(project)).collect();
    let mut places = BTreeMap::new();
    for claim in &own {
        let what = || format!("failed to read {}", object_name(claim));
        let place = InPlace::of(claim).map_err(|error| ApiError::new(Reason::Conflict, what(), error.to_string()))?;
        places.extend(place.map(|place| (claim.name(), place)));
    }

    let mut mounts = mounts(&workloads, &services, &places);
    if arguments.services.is_empty() {
        for claim in own.iter().filter(|claim| !is_pin_claim(claim)) {
            mounts.entry(Source::Claim(claim.name())).or_default();
        }
    }
    if arguments.quiet {
        for source in mounts.keys() {
            if let Source::Claim(name) = source {
                writeln!(session.console.out, "{name}")?;
            }
        }
        return Ok(());
    }
    let rows: Vec<Value> = mounts.iter().map(|(source, users)| row(*source, users, &claims, &places)).collect();
    Ok(template.print(&rows, session.console.out)?)
}

/// Returns the mounts of some containers. `services` has the service of each, and `places` the volumes in place.
fn mounts<'a>(
    workloads: &'a [Object],
    services: &BTreeMap<&str, &'a str>,
    places: &BTreeMap<&'a str, InPlace>,
) -> Mounts<'a> {
    let mut mounts = Mounts::new();
    for spec in workloads.iter().map(|workload| workload.as_workload().pod_spec()) {
        for container in spec.containers() {
            let Some(&service) = container.name().and_then(|name| services.get(name)) else { continue };
            let is_mounted = |volume: &Volume<'_>| container.volume_mounts().any(|mount| mount.name() == volume.name());
            for source in spec.volumes().filter(is_mounted).filter_map(|volume| source(volume, places)) {
                mounts.entry(source).or_default().insert(service);
            }
        }
    }
    mounts
}

fn source<'a>(volume: Volume<'a>, places: &BTreeMap<&'a str, InPlace>) -> Option<Source<'a>> {
    if let Some(claim) = volume.claim_name() {
        return Some(Source::Claim(claim));
    }
    let path = volume.host_path()?["path"].as_str()?;
    let holder = places.iter().find(|(_, place)| place.contains(path));
    Some(holder.map_or(Source::HostPath(path), |(&claim, _)| Source::Claim(claim)))
}

fn row(source: Source<'_>, services: &BTreeSet<&str>, claims: &[Object], places: &BTreeMap<&str, InPlace>) -> Value {
    let (driver, name, path) = match source {
        Source::HostPath(path) => (Some("bind"), NONE, Some(path)),
        Source::Claim(name) => {
            let claim = claims.iter().find(|claim| claim.name() == name);
            let class = claim.and_then(|claim| claim.as_storage().class_name()).filter(|class| !class.is_empty());
            (class, name, places.get(name).map(|place| place.directory.as_str()))
        }
    };
    let services: Vec<&str> = services.iter().copied().collect();
    let services = if services.is_empty() { NONE.to_owned() } else { services.join(",") };
    json!({"Driver": driver.unwrap_or(NONE), "Name": name, "Mountpoint": path.unwrap_or(NONE), "Services": services})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_path_inside_a_volume_in_place_counts_as_that_volume() {
        let volumes = json!([
            {"name": "a", "hostPath": {"path": "/shop/data/db"}},
            {"name": "b", "hostPath": {"path": "/media"}},
            {"name": "c", "persistentVolumeClaim": {"claimName": "cache"}},
            {"name": "d", "persistentVolumeClaim": {"claimName": "unmounted"}},
        ]);
        let container = json!({"name": "my-db", "volumeMounts": [{"name": "a"}, {"name": "b"}, {"name": "c"}]});
        let spec = json!({"template": {"spec": {"containers": [container], "volumes": volumes}}});
        let workload = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "a"}, "spec": spec});
        let workloads = [Object::from_value(workload).unwrap()];
        let places = BTreeMap::from([("bind-data", InPlace::parse("/shop/data", None).unwrap())]);

        let found = mounts(&workloads, &BTreeMap::from([("my-db", "my_db")]), &places);
        let sources = [Source::Claim("bind-data"), Source::Claim("cache"), Source::HostPath("/media")];
        assert_eq!(found, Mounts::from(sources.map(|source| (source, BTreeSet::from(["my_db"])))));
        assert!(mounts(&workloads, &BTreeMap::new(), &places).is_empty());
    }
}
