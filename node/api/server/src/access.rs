//! Access control: authenticates, authorizes and audits user requests for both REST and QUIC.
//!
//! Decisions use this node's latest snapshot, so they need no quorum. Before it refuses a request,
//! the node catches up with the leader, so that a new user or binding works on any node at once.
//!
//! Invariant: a user's request is authorized once, with the attributes that the user gave it,
//! before it is turned into reads and writes.

mod audit;
pub(crate) mod authentication;
mod id_tokens;
mod key_refresh;
pub(crate) mod request_attributes;
mod revocation;
pub(crate) mod volume_attributes;

use std::{
    net::IpAddr,
    sync::{Arc, OnceLock},
    time::Duration,
};

use quorate_objects::{
    compose::project::{OperationRun, Requester},
    identity::token::{Claims, TokenKey},
    object::Object,
    snapshot::Snapshot,
    source::Grant,
};
use quorate_proto::{
    clock::Clock,
    error::{ApiError, Reason},
    kv::query::ReadConsistency,
    random::Random,
    rpc::ChangeKind,
};

pub use self::audit::AuditSink;
pub(crate) use self::audit::RequestRecord;
use self::{authentication::TokenCache, id_tokens::ProviderLimits, revocation::OpenStreams};
use crate::{
    authorization::{escalation, guarded_writes, rbac},
    backend::{Attributes, Caller, Credential, ObjectStore, User, UserInfo},
    budgets::Budgets,
};

/// Time that a refused request waits for this node to catch up with the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// One node's authenticator, authorizer and auditor.
pub struct AccessControl {
    objects: Arc<dyn ObjectStore>,
    key: Arc<dyn TokenKey>,
    clock: Arc<dyn Clock>,
    random: Arc<dyn Random>,
    tokens: TokenCache,
    streams: OpenStreams,
    audit_sink: OnceLock<Arc<dyn AuditSink>>,
    budgets: Budgets,
    pub(crate) provider: ProviderLimits,
}

impl AccessControl {
    pub(crate) fn new(
        objects: Arc<dyn ObjectStore>,
        key: Arc<dyn TokenKey>,
        clock: Arc<dyn Clock>,
        random: Arc<dyn Random>,
    ) -> Self {
        let (tokens, streams) = (TokenCache::default(), OpenStreams::default());
        let budgets = Budgets::new(&clock);
        let provider = ProviderLimits::default();
        Self { objects, key, clock, random, tokens, streams, audit_sink: OnceLock::new(), budgets, provider }
    }

    /// Returns the budgets that this node's clients share.
    #[must_use]
    pub const fn budgets(&self) -> &Budgets {
        &self.budgets
    }

    /// Sends audit events to `sink`. Only the first call has an effect.
    pub fn enable_audit(&self, sink: Arc<dyn AuditSink>) {
        self.audit_sink.get_or_init(|| sink);
    }

    /// Resolves a credential to the caller of one request.
    ///
    /// # Errors
    /// Returns `Unauthorized` if the credential has been revoked.
    pub async fn authenticate(&self, credential: Credential, source: Option<IpAddr>) -> Result<Caller, ApiError> {
        self.authenticate_user(credential, source).await.map(Caller::from)
    }

    pub(crate) async fn authenticate_user(
        &self,
        credential: Credential,
        source: Option<IpAddr>,
    ) -> Result<User, ApiError> {
        match self.identify(&credential).await {
            Ok(info) => Ok(User::new(info, credential, source)),
            Err(error) => {
                let info =
                    UserInfo { username: authentication::username(&credential).to_owned(), ..UserInfo::default() };
                let user = Arc::new(User::new(info, credential, source));
                self.audit(&user, &Attributes::default(), None).complete(Some(&error));
                Err(error)
            }
        }
    }

    /// Resolves the author of a source to the caller of one request.
    ///
    /// # Errors
    /// Fails if the author has been revoked, or may no longer change the source.
    pub async fn authenticate_author(&self, grant: &Grant) -> Result<Caller, ApiError> {
        let caller = self.authenticate(grant.author.clone().into(), None).await?;
        self.authorize(&caller.user(), &request_attributes::of_delegation(&grant.delegation)).await?;
        Ok(caller)
    }

    /// Resolves the requester of an operation on a Compose project to the caller of one request.
    ///
    /// # Errors
    /// Fails if the requester has been revoked, or the run is no longer the project's.
    pub async fn authenticate_operation(&self, run: &OperationRun) -> Result<Caller, ApiError> {
        let credential = match self.decide(|snapshot| run.record(snapshot)).await?.requester {
            Requester::Author(author) => author.into(),
            Requester::Identity(identity) => Credential::Recorded(Arc::new(identity)),
        };
        let user = self.authenticate_user(credential, None).await?;
        Ok(User { operation: Some(Arc::new(run.clone())), ..user }.into())
    }

    /// Returns the identity that a credential proves.
    pub(crate) async fn identify(&self, credential: &Credential) -> Result<UserInfo, ApiError> {
        self.decide(|snapshot| authentication::identify(credential, snapshot, self.clock.wall())).await
    }

    /// Checks the signature, expiry and audience of a token. Returns its credential and those of
    /// `audiences` that it is valid for. Empty `audiences` select the API server.
    pub(crate) async fn verify_token(
        &self,
        token: &str,
        audiences: &[String],
    ) -> Result<(Credential, Vec<String>), ApiError> {
        let claims = match self.tokens.verify(token, &*self.key) {
            Ok(claims) => claims,
            Err(refusal) => return Box::pin(self.verify_other_token(token, audiences, refusal)).await,
        };
        let audiences = authentication::check_claims(&claims, audiences, &self.objects.latest(), self.clock.wall())?;
        Ok((Credential::Token(claims), audiences))
    }

    /// Signs a token that is valid from now on.
    pub(crate) fn issue_token(&self, claims: Claims, lifetime: Duration) -> Result<String, ApiError> {
        claims.sign(&*self.key, self.random.uid(), self.clock.wall(), lifetime)
    }

    /// Returns the public keys that verify tokens.
    pub(crate) fn public_keys(&self) -> Result<Vec<Vec<u8>>, ApiError> {
        self.key.trusted_keys()
    }

    /// Checks that RBAC allows a request.
    pub(crate) async fn authorize(&self, user: &UserInfo, attributes: &Attributes) -> Result<(), ApiError> {
        if user.is_administrator() {
            return Ok(());
        }
        self.decide(|snapshot| rbac::check(user, attributes, snapshot)).await
    }

    /// Evaluates `decision` on the local snapshot. If it fails, evaluates it again on the state of
    /// the leader, provided that the leader responds in time.
    pub(crate) async fn decide<T>(&self, decision: impl Fn(&Snapshot) -> Result<T, ApiError>) -> Result<T, ApiError> {
        let refusal = match decision(&self.objects.latest()) {
            Ok(accepted) => return Ok(accepted),
            Err(refusal) => refusal,
        };
        match tokio::time::timeout(CATCH_UP_TIMEOUT, self.objects.snapshot(ReadConsistency::Linearizable)).await {
            Ok(Ok(snapshot)) => decision(&snapshot),
            _ => Err(refusal),
        }
    }

    /// Returns this node's latest snapshot.
    pub(crate) fn snapshot(&self) -> Arc<Snapshot> {
        self.objects.latest()
    }

    /// Starts the audit record of a request. `uri` is that of a REST request or a volume request.
    pub(crate) fn audit(&self, user: &Arc<User>, attributes: &Attributes, uri: Option<&str>) -> RequestRecord {
        RequestRecord::new(self.audit_sink.get(), &self.budgets, user, attributes, uri, &self.clock, &self.random)
    }

    /// Completes when the caller's credential is revoked. Long-running requests end then.
    pub fn revoked(&self, caller: &Caller) -> impl Future<Output = ApiError> + Send + use<> {
        let credential = match caller {
            Caller::User(user) => Some(&user.credential),
            Caller::Node { .. } => None,
        };
        revocation::wait(self.streams.register(credential, |credential| self.check_current(credential)))
    }

    /// Ends the long-running requests whose credential is revoked in the latest snapshot. The node
    /// calls this after the snapshot has changed.
    pub fn end_revoked_streams(&self) {
        self.streams.end_revoked(|credential| self.check_current(credential));
    }

    fn check_current(&self, credential: &Credential) -> Result<(), ApiError> {
        authentication::identify(credential, &self.objects.latest(), self.clock.wall()).map(drop)
    }

    /// Applies the checks that depend on the outcome of a write, which was planned on `snapshot`:
    /// an update that creates its object needs `create`, some keys and objects need a permission of
    /// their own, and roles and bindings must not escalate.
    pub(crate) fn authorize_outcome(
        &self,
        caller: &Caller,
        change: ChangeKind,
        object: &Object,
        snapshot: &Snapshot,
    ) -> Result<(), ApiError> {
        let Caller::User(user) = caller else { return Ok(()) };
        // This snapshot is linearizable, so no write follows the revocation of its credential.
        authentication::identify(&user.credential, snapshot, self.clock.wall())?;
        if let Some(run) = &user.operation {
            run.record(snapshot)?;
        }
        if change == ChangeKind::Created {
            user.created.get_or_init(|| object.name().to_owned());
        }
        if user.info.is_administrator() {
            return Ok(());
        }
        let unauthorized = || ApiError::new(Reason::Internal, "failed to apply the write", "it was not authorized");
        let attributes = user.authorized.as_ref().ok_or_else(unauthorized)?;
        if change == ChangeKind::Created && attributes.verb != "create" {
            rbac::check(&user.info, &Attributes { verb: "create".to_owned(), ..attributes.clone() }, snapshot)?;
        }
        crate::authorization::signers::check(&user.info, attributes, object, snapshot)?;
        guarded_writes::check(&user.info, change, object, snapshot)?;
        let is_policy = escalation::policy_kind(object).is_some();
        quorate_offload::offload_if(is_policy, || escalation::check(&user.info, object, snapshot))
    }
}

#[cfg(test)]
pub(crate) mod tests;
