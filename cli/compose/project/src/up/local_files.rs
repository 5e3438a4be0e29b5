//! The part of a deployment that needs the client: the files and the volumes that only its machine has.
//!
//! Invariant: it precedes the operation and changes nothing that a pod uses, so a lost client leaves the project as it was.

use quorate_client::{
    error::CliError,
    session::{Filter, Session},
};
use quorate_compose::first_version;
use quorate_objects::{kinds::PERSISTENTVOLUMECLAIMS, object::Object};
use quorate_proto::rpc::project::ProjectStatus;
use tokio::time::Instant;

use super::{
    Converter, check_new_volumes,
    steps::{self, Deployment, UpOrder},
};
use crate::{
    directories::{self, Decision},
    journal::Journal,
    prepare, storage,
    volume_population::{self, PopulationSettings, Side},
};

/// Fills the claims whose files are on this machine. Returns the order, which mounts a new claim for each changed directory.
pub(super) async fn supply(
    session: &mut Session<'_>,
    converter: &mut Converter<'_>,
    mut order: UpOrder,
    status: &ProjectStatus,
) -> Result<UpOrder, CliError> {
    if !converter.is_local() {
        return Ok(order);
    }
    let settings = converter.settings;
    // The images may have added volumes.
    Box::pin(check_new_volumes(&order.project, &converter.options, settings)).await?;
    let claims = session.list(&PERSISTENTVOLUMECLAIMS, &Filter::default()).await?;
    let mut decisions = Box::pin(decide_directories(session, converter, &order, &claims)).await?;
    if decisions.iter().any(|decision| decision.is_replaced) {
        Box::pin(directories::make_room(session, &order.project.id.name)).await?;
        let unwritten = decisions.iter().filter(|it| it.assumes_no_writes()).map(|it| it.claim.clone()).collect();
        let suffix = session.client.request_id().to_string();
        for decision in decisions.iter_mut().filter(|decision| decision.is_replaced) {
            directories::remember_answer(session, decision, &claims).await?;
            let version = format!("{}.{suffix:.8}", first_version(&decision.claim));
            converter
                .options
                .site
                .cluster
                .iter_mut()
                .for_each(|cluster| cluster.add_version(&decision.claim, &version));
            decision.claim = version;
        }
        order = UpOrder { replaced_claims: unwritten, ..Box::pin(converter.convert(session)).await? };
    }
    // The copy of the data needs the directories too, and a user may have deleted a directory to start afresh.
    storage::create_directories(&order.project)?;

    let population = PopulationSettings {
        import_volumes: settings.import_volumes,
        renew_anon_volumes: settings.renew_anon_volumes && order.named.is_empty(),
        one_off: settings.one_off.clone(),
    };
    let selected = prepare::selected(&order.project);
    if Box::pin(volume_population::has_local_work(session, &order.project, &selected, &population, &claims)).await? {
        let journal = Journal::detached(session.client.request_id(), status.facts.clone());
        let mut deployment = Box::pin(Deployment::read(session, &journal, &order)).await?;
        Box::pin(deployment.check(session)).await?;
        let Deployment { target, plan, .. } = &deployment;
        let deadline = Instant::now() + settings.wait_timeout;
        Box::pin(steps::write_volumes(session, &target.project, plan, deadline)).await?;
        Box::pin(volume_population::run(
            session,
            &target.project,
            &target.updated(),
            &population,
            Side::Client,
            deadline,
        ))
        .await?;
        let has_volume =
            |name: &str| claims.iter().any(|it| it.name() == name && it.as_claim().bound_volume().is_some());
        let mounted = selected.iter().flat_map(|service| &service.claims).map(|mount| mount.claim.clone());
        let defined = plan.volumes.iter().map(|change| change.manifest.object.name().to_owned());
        order.new_claims = mounted.chain(defined).filter(|name| !has_volume(name)).collect();
    }
    for Decision { claim, shipment, .. } in &decisions {
        if session.find(&PERSISTENTVOLUMECLAIMS, claim).await?.is_some() {
            shipment.store(session, claim).await?;
        }
    }
    Ok(order)
}

async fn decide_directories(
    session: &mut Session<'_>,
    converter: &Converter<'_>,
    order: &UpOrder,
    claims: &[Object],
) -> Result<Vec<Decision>, CliError> {
    let Some(cluster) = &converter.options.site.cluster else { return Ok(Vec::new()) };
    let selected = prepare::selected(&order.project);
    let all = directories::of(&selected);
    directories::check_flags(&all, converter.settings)?;
    let mut decisions = Vec::new();
    for directory in &all {
        let decision =
            directories::decide(session, &order.project, directory, (cluster, claims), (&selected, converter.settings));
        decisions.extend(Box::pin(decision).await?);
    }
    Ok(decisions)
}
