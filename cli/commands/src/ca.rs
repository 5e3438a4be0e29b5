//! `quorate ca`: rotate the cluster's CA and keys, and show their state.
//!
//! A rotation continues in the cluster if the command times out or is interrupted. It invalidates
//! the caller's own certificate, so the command renews that before it waits.

use std::{path::Path, time::Duration};

use futures_util::future::LocalBoxFuture;
use quorate_args::{Ca, Rotate, StatusOutput};
use quorate_client::{
    administration, cert_renewal,
    client::Client,
    config::{Config, Context},
    discovery,
    endpoints::SelectedEndpoints,
    error::CliError,
    exported_context,
    follower::{Follower, Step, deadline},
    output::{self, progress::Progress},
    session::Session,
    transport,
};
use quorate_mesh::UserIdentity;
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    ids::ClusterId,
    rpc::{
        cluster::ClusterRequest,
        cluster_status::{ClusterHealth, EncryptionState, KeyStatus, RotationProgress},
    },
};
use serde_json::json;

const ROTATE_FAILED: &str = "failed to rotate the cluster's keys";
const RENEW_FAILED: &str = "failed to renew the context's certificate";

/// Time allowed for obtaining a certificate from the new CA.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(20);

/// Number of requests to start a rotation. Each is retried for the request timeout, which may be
/// shorter than the time that a deleted voter takes to leave the Raft group.
const MAX_START_ATTEMPTS: usize = 3;

/// The user that is created with a cluster. It has the same permissions as root on a member.
const FIRST_ADMINISTRATOR: &str = "admin";

const INVALIDATED: &str = "  Join tokens             create new ones with `quorate token create`
  Other administrators    run `quorate context renew` as root on a member
  Other users             issue new credentials with `quorate user revoke` and `quorate user add`
  Kubeconfigs             export them again with `quorate kubeconfig`
  Service account tokens  reissue those that are stored outside the cluster
The values of Secrets do not change. If a thief may have read them, their owners must replace them.";

/// The user's contexts, and the endpoints that the session uses.
pub struct Contexts<'a> {
    /// The config file.
    pub path: &'a Path,
    /// The context and the nodes that the command uses.
    pub selected: &'a SelectedEndpoints<'a>,
    /// The timeout for clients that use a renewed certificate.
    pub request_timeout: Duration,
}

/// Runs the command. Without `contexts`, no certificate is renewed.
pub fn run<'a>(
    session: &'a mut Session<'_>,
    command: Ca,
    contexts: Option<&'a Contexts<'_>>,
) -> LocalBoxFuture<'a, Result<(), CliError>> {
    Box::pin(async move {
        match command {
            Ca::Status { output } => print_status(session, output).await,
            Ca::Rotate(arguments) => {
                if let Some(contexts) = contexts {
                    // Learn all endpoints first, so that the wait survives the loss of a node.
                    let discovered =
                        discovery::discover_endpoints(&session.client, contexts.path, contexts.selected.name);
                    discovered.await.map_err(|error| error.to_api_error(ROTATE_FAILED))?;
                }
                let health = administration::health(&session.client).await?;
                let before = key_status(&health, ROTATE_FAILED)?;
                match arguments.data_key_only {
                    true => rotate_data_key(session, &arguments, before).await,
                    false => Box::pin(rotate_authority(session, &arguments, health.cluster, before, contexts)).await,
                }
            }
        }
    })
}

async fn print_status(session: &mut Session<'_>, format: StatusOutput) -> Result<(), CliError> {
    let health = administration::health(&session.client).await?;
    let keys = key_status(&health, "failed to show the cluster's keys")?;
    let out = &mut *session.console.out;
    if format == StatusOutput::Json {
        return output::json(&json!(keys), out);
    }
    writeln!(out, "CA:         {}", keys.authority)?;
    writeln!(out, "Data key:   {}", keys.data_key.as_deref().unwrap_or("none"))?;
    writeln!(out, "Secrets:    {}", describe_encryption(keys.encryption))?;
    writeln!(out, "Rotation:   {}", keys.rotation.as_ref().map_or_else(|| "none".to_owned(), describe_rotation))?;
    Ok(())
}

fn key_status<'a>(health: &'a ClusterHealth, what: &str) -> Result<&'a KeyStatus, ApiError> {
    health.keys.as_ref().ok_or_else(|| match &health.problem {
        Some(problem) => ApiError::new(Reason::Unavailable, what, problem.clone()).hint("see `quorate status`"),
        None => ApiError::new(Reason::Conflict, what, format!("node {} reports no key status", health.answered))
            .hint("send the command to a member"),
    })
}

/// Describes the form in which Secrets are stored.
pub(crate) const fn describe_encryption(state: EncryptionState) -> &'static str {
    match state {
        EncryptionState::Encrypted => "encrypted",
        EncryptionState::Migrating => "being encrypted with the current data key",
        EncryptionState::Paused => "still stored in clear text",
    }
}

/// Describes the progress of a CA rotation in one line.
pub(crate) fn describe_rotation(rotation: &RotationProgress) -> String {
    let renewed = format!("{} of {} nodes have a new certificate", rotation.renewed, rotation.nodes);
    if rotation.waits.is_empty() { renewed } else { format!("{renewed}; waiting for: {}", rotation.waits.join("; ")) }
}

async fn rotate_data_key(session: &mut Session<'_>, arguments: &Rotate, before: &KeyStatus) -> Result<(), CliError> {
    administration::start(&session.client, ClusterRequest::RotateDataKey).await?;
    if !arguments.waiting.wait {
        writeln!(session.console.out, "Started to rotate the data key. `quorate ca status` shows the progress.")?;
        return Ok(());
    }
    let keys = wait_until_settled(session, arguments, |keys| keys.data_key != before.data_key).await?;
    writeln!(
        session.console.out,
        "Rotated the data key. Secrets are encrypted with key {}.",
        keys.data_key.unwrap_or_default()
    )?;
    Ok(())
}

async fn rotate_authority(
    session: &mut Session<'_>,
    arguments: &Rotate,
    cluster: ClusterId,
    before: &KeyStatus,
    contexts: Option<&Contexts<'_>>,
) -> Result<(), CliError> {
    let grace_seconds = u32::try_from(arguments.grace.as_secs()).map_err(|_| {
        CliError::usage(ROTATE_FAILED, "the grace period is too long", "use a shorter duration, such as --grace 24h")
    })?;
    let stored = contexts.map(|contexts| contexts.find(cluster)).transpose()?.flatten();
    // A rotation in progress has already replaced the issuing CA. Otherwise, a node that still
    // reports the same CA has not applied the request yet.
    let is_new = |authority: &str| (authority == before.authority) == before.rotation.is_some();
    if before.rotation.is_some() {
        let limit = "it does not revoke a member that was removed after it started; in that case, rotate again";
        writeln!(session.console.err, "note: a rotation is already in progress, and {limit}")?;
    } else {
        Box::pin(start_rotation(&session.client, grace_seconds)).await?;
    }
    if let Some((contexts, (name, context))) = contexts.zip(stored) {
        match Box::pin(contexts.renew(session, &name, context, &is_new)).await {
            Ok(()) => writeln!(session.console.out, "context/{name} renewed")?,
            Err(error) => {
                let because = format!("context/{name}: {}", error.because);
                let hint = "the rotation continues; run this command again before it finishes, or run \
                    `quorate context renew` as root on a member";
                return Err(ApiError::new(error.reason, RENEW_FAILED, because).hint(hint).into());
            }
        }
    }
    if !arguments.waiting.wait {
        writeln!(session.console.out, "Started to rotate the CA. `quorate ca status` shows the progress.\n")?;
        writeln!(session.console.out, "These credentials become invalid when it finishes:")?;
        output::lines(INVALIDATED, session.console.out)?;
        return Ok(());
    }
    let keys = wait_until_settled(session, arguments, |keys| is_new(&keys.authority)).await?;
    writeln!(session.console.out, "Rotated the CA and all keys. The new CA is {}.\n", keys.authority)?;
    writeln!(session.console.out, "These credentials are now invalid:")?;
    output::lines(INVALIDATED, session.console.out)?;
    Ok(())
}

/// Starts a CA rotation, which the cluster defers while a removed node still receives the Raft log.
async fn start_rotation(client: &Client, grace_seconds: u32) -> Result<(), ApiError> {
    let request = ClusterRequest::RotateAuthority { grace_seconds };
    for _ in 1..MAX_START_ATTEMPTS {
        let Err(error) = administration::start(client, request.clone()).await else { return Ok(()) };
        if error.reason != Reason::Unavailable {
            return Err(error);
        }
        // Without a leader, the cause is another one, and no removal makes progress.
        let has_leader = administration::health(client).await.is_ok_and(|health| health.leader.is_some());
        if !has_leader {
            return Err(error);
        }
    }
    administration::start(client, request).await
}

/// Reports progress until the keys are new, no rotation is running and all Secrets are encrypted.
async fn wait_until_settled(
    session: &mut Session<'_>,
    arguments: &Rotate,
    is_new: impl Fn(&KeyStatus) -> bool,
) -> Result<KeyStatus, CliError> {
    let progress = Progress::spinner("Rotating");
    let mut reported = String::new();
    let poll = async || -> Result<_, CliError> {
        let health = administration::health(&session.client).await;
        let keys = match health.and_then(|health| key_status(&health, ROTATE_FAILED).cloned()) {
            Ok(keys) => keys,
            Err(error) => return Ok(Step::Unknown(error)),
        };
        let pending = match &keys.rotation {
            Some(rotation) => describe_rotation(rotation),
            None if keys.encryption != EncryptionState::Encrypted => {
                format!("Secrets are {}", describe_encryption(keys.encryption))
            }
            None if !is_new(&keys) => "the node has not applied the new keys yet".to_owned(),
            None => return Ok(Step::Done(keys)),
        };
        if !progress.is_visible() && pending != reported {
            writeln!(session.console.err, "{pending}")?;
        }
        reported.clone_from(&pending);
        Ok(Step::Pending(pending))
    };
    let follower = Follower { progress: Some(&progress), ..Follower::until(deadline(arguments.waiting.timeout)) };
    follower.follow(poll).await.map_err(|error| error.into_error("the rotation"))
}

impl Contexts<'_> {
    /// Returns the selected context if it belongs to `cluster`, or else the first one that does.
    /// A login has no certificate to renew, and cannot obtain one for another context.
    fn find(&self, cluster: ClusterId) -> Result<Option<(String, Context)>, ApiError> {
        if self.selected.name.is_some() && self.selected.context.is_some_and(Context::uses_single_sign_on) {
            return Ok(None);
        }
        if self.selected.name == Some(exported_context::ENVIRONMENT_NAME) {
            let because = format!("the context in {} would lose its access", exported_context::VARIABLE);
            return Err(ApiError::new(Reason::Invalid, ROTATE_FAILED, because)
                .hint("save it with `quorate context import`, so that it can get a new certificate"));
        }
        let config = Config::read(self.path).map_err(|error| error.to_api_error(ROTATE_FAILED))?;
        let cluster = cluster.to_string();
        let is_selected = |name: &str, context: &Context| match self.selected.name {
            Some(selected) => selected == name,
            None => self.selected.context == Some(context),
        };
        let candidates = config.contexts.into_iter().filter(|(_, context)| context.cluster == cluster);
        let candidates = candidates.filter(|(_, context)| !context.uses_single_sign_on());
        Ok(candidates.min_by_key(|(name, context)| !is_selected(name, context)))
    }

    /// Saves a new key and a certificate from the new CA in a context, and reconnects the session
    /// with them.
    async fn renew(
        &self,
        session: &mut Session<'_>,
        name: &str,
        mut context: Context,
        is_new: &impl Fn(&str) -> bool,
    ) -> Result<(), ApiError> {
        let mut renewed = certify(&session.client, &*session.clock, is_new).await?;
        // The local socket certifies root. Only the context's own certificate proves its user.
        if let Some(user) = UserIdentity::from_pem(&context.identity).ok().filter(|user| user.name != renewed.name) {
            let client = transport::client(Some(&context), &context.endpoints, self.request_timeout)?;
            match certify(&client, &*session.clock, is_new).await {
                Ok(own) => renewed = own,
                Err(_) if user.name == FIRST_ADMINISTRATOR => {}
                Err(error) => return Err(error),
            }
        }
        context.identity = renewed.to_pem().to_string();
        let saved = Config::update(self.path, |config| {
            if let Some(stored) = config.contexts.get_mut(name).filter(|stored| stored.cluster == context.cluster) {
                stored.identity.clone_from(&context.identity);
            }
        });
        saved.map_err(|error| error.to_api_error(RENEW_FAILED))?;
        session.client = transport::client(Some(&context), &self.selected.endpoints, self.request_timeout)?;
        session.client.add_endpoints(&context.endpoints);
        Ok(())
    }
}

/// Requests a certificate for a new key, until a node signs it with the new CA.
async fn certify(client: &Client, clock: &dyn Clock, is_new: &impl Fn(&str) -> bool) -> Result<UserIdentity, ApiError> {
    let poll = async || -> Result<_, ApiError> {
        let user = cert_renewal::issue_new(client, clock.wall()).await?;
        let issuer = user.credentials.authorities.first().and_then(|issuer| quorate_mesh::fingerprint(issuer).ok());
        if issuer.is_some_and(|issuer| is_new(&issuer)) {
            return Ok(Step::Done(user));
        }
        Ok(Step::Pending("the node still signs with the previous CA".to_owned()))
    };
    let followed = Follower::until(deadline(RENEWAL_TIMEOUT)).follow(poll).await;
    followed.map_err(|error| error.into_error("a certificate from the new CA"))
}

#[cfg(test)]
mod tests;
