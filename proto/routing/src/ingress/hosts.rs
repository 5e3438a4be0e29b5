//! Ownership of Ingress hosts.
//!
//! A host belongs to the namespace that claimed it, or its wildcard, first. Other namespaces are guests
//! if the owner lists them in [`SHARED_WITH`]. Legacy routes need no permission on a legacy host, until
//! its owner lists its guests.
//!
//! Invariant: the owner of a host is derived from the claims to that host and to its wildcard alone.

use std::{collections::BTreeSet, fmt};

use quorate_objects::{
    object::Object,
    settings::words,
    snapshot::{Claimable, Snapshot, Stored, covering_wildcard},
};

use super::is_builtin;
use crate::claims::{Claim, claim_of};

/// Up to {MAX_GUESTS} namespaces, or `*`, that may share the [hosts](ingress.md#host-ownership) of this Ingress or the
/// [floating address](services.md#sharing-an-address) of this Service.
/// Manual: annotations/quorate; on: Ingress, Service
pub const SHARED_WITH: &str = "quorate.dev/shared-with";
/// The entry of [`SHARED_WITH`] that stands for all namespaces.
pub const ALL_NAMESPACES: &str = "*";
/// Maximum number of entries in [`SHARED_WITH`].
pub const MAX_GUESTS: usize = 64;

/// Returns the entries of [`SHARED_WITH`], or `None` if an Ingress lacks the annotation.
#[must_use]
pub fn listed_guests(ingress: &Object) -> Option<impl Iterator<Item = &str>> {
    ingress.annotation(SHARED_WITH).map(words)
}

/// Returns whether `host` belongs to another namespace than that of `ingress`.
#[must_use]
pub fn is_foreign_host(snapshot: &Snapshot, ingress: &Object, host: &str) -> bool {
    Ownership::of(snapshot, host).is_some_and(|ownership| Some(ownership.namespace()) != ingress.namespace())
}

/// The standing of a route on a host. A route cannot shadow the access control of a smaller rank.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    /// A route of the owner, or a legacy route.
    Owner,
    /// A route of the guest of a wildcard that was the first to claim this exact host.
    Delegate,
    /// A route of any other guest.
    Guest,
}

/// An Ingress of the built-in controller, with its claim to one host.
pub(crate) struct Claimant<'a> {
    pub(crate) ingress: &'a Stored,
    pub(crate) claim: Claim,
}

impl<'a> Claimant<'a> {
    pub(crate) fn namespace(&self) -> &'a str {
        self.ingress.key.namespace().unwrap_or_default()
    }
}

/// Returns the claims to a host, earliest first.
pub(crate) fn claimants<'a>(snapshot: &'a Snapshot, host: &str) -> Vec<Claimant<'a>> {
    let item = Claimable::Host(host);
    let mut claimants = Vec::new();
    for ingress in snapshot.requesters(item) {
        if is_builtin(&ingress.object, snapshot) {
            claimants.push(Claimant { ingress, claim: claim_of(snapshot, ingress, item) });
        }
    }
    claimants.sort_by_key(|claimant| (claimant.claim.since, claimant.ingress.created));
    claimants
}

/// A namespace whose permission others need.
#[derive(Debug, Clone)]
struct Holder {
    namespace: String,
    /// The name of its Ingress with the earliest claim.
    ingress: String,
    /// The host or the wildcard that it has claimed.
    host: String,
    claim: Claim,
    /// The namespaces that any of its Ingresses for the host lists. `None` if none ever had a list.
    guests: Option<BTreeSet<String>>,
}

impl Holder {
    fn new(host: &str, first: &Claimant<'_>, all: &[Claimant<'_>]) -> Self {
        let mut guests: Option<BTreeSet<String>> = None;
        for own in all.iter().filter(|claimant| claimant.namespace() == first.namespace()) {
            let listed = listed_guests(&own.ingress.object);
            if listed.is_some() || own.claim.has_listed_guests {
                guests.get_or_insert_default().extend(listed.into_iter().flatten().take(MAX_GUESTS).map(str::to_owned));
            }
        }
        Self {
            namespace: first.namespace().to_owned(),
            ingress: first.ingress.key.name().to_owned(),
            host: host.to_owned(),
            claim: first.claim,
            guests,
        }
    }

    fn shares_with(&self, namespace: &str) -> bool {
        self.guests.as_ref().is_some_and(|guests| guests.contains(namespace) || guests.contains(ALL_NAMESPACES))
    }

    /// Returns whether a claim to a host under this holder's wildcard needs its permission.
    fn governs(&self, claimant: &Claimant<'_>) -> bool {
        // Older releases gave an exact host to its own first claimant, whoever had the wildcard.
        let are_both_legacy = self.claim.is_legacy && claimant.claim.is_legacy;
        self.namespace != claimant.namespace() && self.claim.since < claimant.claim.since && !are_both_legacy
    }
}

/// The namespaces that decide who may use one host.
#[derive(Debug, Clone)]
pub struct Ownership {
    host: String,
    owner: Holder,
    /// The guest of the owner's wildcard that claimed this host. Other guests need its permission too.
    delegate: Option<Holder>,
}

impl Ownership {
    /// Returns the ownership of a host, or `None` if nothing claims it or its wildcard.
    #[must_use]
    pub fn of(snapshot: &Snapshot, host: &str) -> Option<Self> {
        let wildcard = covering_wildcard(host).and_then(|wildcard| {
            let all = claimants(snapshot, &wildcard);
            Some(Holder::new(&wildcard, all.first()?, &all))
        });
        let all = claimants(snapshot, host);
        for claimant in &all {
            let Some(governor) = wildcard.as_ref().filter(|wildcard| wildcard.governs(claimant)) else {
                return Some(Self { host: host.to_owned(), owner: Holder::new(host, claimant, &all), delegate: None });
            };
            if governor.shares_with(claimant.namespace()) {
                let delegate = Some(Holder::new(host, claimant, &all));
                return Some(Self { host: host.to_owned(), owner: governor.clone(), delegate });
            }
        }
        Some(Self { host: host.to_owned(), owner: wildcard?, delegate: None })
    }

    /// Returns the only namespace that may supply or request the host's certificate.
    #[must_use]
    pub fn namespace(&self) -> &str {
        &self.owner.namespace
    }

    /// Returns the name that the owner has claimed: the host itself, or its wildcard.
    #[must_use]
    pub fn claimed_name(&self) -> &str {
        &self.owner.host
    }

    /// Returns whether a certificate of this wildcard may be valid for a host that it covers.
    #[must_use]
    pub fn may_cover(&self, host: &Self) -> bool {
        self.owner.namespace == host.owner.namespace || self.owner.claim.since < host.owner.claim.since
    }

    /// Returns the rank of a namespace's routes on this host, or `None` if they must not be served.
    #[must_use]
    pub fn rank(&self, namespace: &str, claim: Claim) -> Option<Rank> {
        self.admit(namespace, claim).ok()
    }

    /// Returns the reason why a namespace's routes must not be served on this host, if there is one.
    #[must_use]
    pub fn conflict(&self, namespace: &str, claim: Claim) -> Option<HostConflict> {
        let holder = self.admit(namespace, claim).err()?;
        Some(HostConflict {
            host: self.host.clone(),
            wildcard: (holder.host != self.host).then(|| holder.host.clone()),
            holder_namespace: holder.namespace.clone(),
            holder_name: holder.ingress.clone(),
            namespace: namespace.to_owned(),
        })
    }

    /// Returns the rank of a namespace's routes, or the holder whose permission they lack.
    fn admit(&self, namespace: &str, claim: Claim) -> Result<Rank, &Holder> {
        let owner = &self.owner;
        let is_shared_as_legacy = claim.has_legacy_routes && owner.claim.is_legacy && owner.guests.is_none();
        if namespace == owner.namespace || is_shared_as_legacy {
            return Ok(Rank::Owner);
        }
        if !owner.shares_with(namespace) {
            return Err(owner);
        }
        match &self.delegate {
            Some(delegate) if delegate.namespace == namespace => Ok(Rank::Delegate),
            Some(delegate) if !delegate.shares_with(namespace) => Err(delegate),
            _ => Ok(Rank::Guest),
        }
    }
}

/// The reason why a namespace cannot use a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostConflict {
    /// The requested host.
    pub host: String,
    /// The wildcard through which the holder has the host.
    pub wildcard: Option<String>,
    /// The namespace of the Ingress that holds the host.
    pub holder_namespace: String,
    /// The name of that Ingress.
    pub holder_name: String,
    /// The namespace that lacks permission.
    pub namespace: String,
}

impl fmt::Display for HostConflict {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, wildcard, holder_namespace, holder_name, namespace } = self;
        match wildcard {
            Some(wildcard) => write!(formatter, "host {host}, as part of {wildcard},")?,
            None if host.is_empty() => formatter.write_str("the catch-all host (rules without `host`)")?,
            None => write!(formatter, "host {host}")?,
        }
        write!(formatter, " belongs to ingress {holder_namespace}/{holder_name}")?;
        write!(formatter, ", which does not share it with namespace {namespace}")
    }
}

/// An Ingress that is not served on one of its hosts.
#[derive(Debug)]
pub struct RefusedIngress<'a> {
    /// The Ingress.
    pub ingress: &'a Stored,
    /// The reason.
    pub conflict: HostConflict,
}

/// Returns the Ingresses that request a host without permission.
#[must_use]
pub fn refused_ingresses<'a>(snapshot: &'a Snapshot, host: &str) -> Vec<RefusedIngress<'a>> {
    let Some(ownership) = Ownership::of(snapshot, host) else { return Vec::new() };
    let mut refused = Vec::new();
    for claimant in claimants(snapshot, host) {
        if let Some(conflict) = ownership.conflict(claimant.namespace(), claimant.claim) {
            refused.push(RefusedIngress { ingress: claimant.ingress, conflict });
        }
    }
    refused
}

/// Returns the hosts that a stored Ingress requests.
pub fn requested_hosts(ingress: &Stored) -> impl Iterator<Item = &str> {
    Claimable::requested_by(&ingress.key, &ingress.object).into_iter().filter_map(Claimable::host)
}
