//! The keys with which the packages of a cluster's upgrades must be signed (pure).
//!
//! They are a record, which only those who may start an upgrade can change, and which a restore keeps.
//! The member that starts an upgrade checks the signature. The other nodes need not, because they run
//! only packages whose digests it has recorded.

use quorate_launcher::package::signature::{self, ReleaseKey, SIGNATURE_FILE};
use quorate_objects::{
    kinds::{CLUSTERS, Kind},
    record::{Record, RecordError, RecordType},
    snapshot::Snapshot,
};
use quorate_proto::{
    error::{ApiError, Reason, chain},
    kv::txn::Txn,
    rpc::upgrade::{PackageInfo, SignedChecksums},
};
use serde::{Deserialize, Serialize};

use crate::commands::START_FAILED;

const NAME: &str = "upgrade-keys";

/// The summary line of errors about a change of the keys.
const TRUST_FAILED: &str = "failed to set the trusted keys";

/// The stored keys.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrustedKeys {
    /// Each key as [`ReleaseKey`] prints it. Without any, all packages are accepted.
    pub keys: Vec<String>,
}

impl RecordType for TrustedKeys {
    const KIND: &'static Kind = &CLUSTERS;
    const FIELD: &'static str = "upgradeKeys";

    fn name(&self) -> String {
        NAME.to_owned()
    }

    fn uid(&self) -> String {
        NAME.to_owned()
    }
}

impl TrustedKeys {
    /// Reads the record.
    pub fn read(snapshot: &Snapshot) -> Result<Self, RecordError> {
        Ok(Record::read(snapshot, NAME)?.map_or_else(Self::default, |(_, trusted)| trusted))
    }

    /// Returns whether the keys have ever been set, even to none.
    pub fn are_chosen(snapshot: &Snapshot) -> Result<bool, RecordError> {
        Ok(Record::<Self>::read(snapshot, NAME)?.is_some())
    }

    /// Makes `txn` fail if the keys have changed since `snapshot`.
    pub fn expect_unchanged(snapshot: &Snapshot, txn: Txn) -> Result<Txn, ApiError> {
        Record::<Self>::expect_unchanged(snapshot, NAME, txn)
            .map_err(|error| ApiError::new(Reason::Internal, START_FAILED, chain(&error)))
    }

    /// Returns the transaction that replaces the keys with these lines of `.pub` files.
    pub fn replace(snapshot: &Snapshot, lines: &[String]) -> Result<Txn, ApiError> {
        let mut keys = Vec::new();
        for line in lines {
            let key =
                ReleaseKey::parse(line).map_err(|error| ApiError::new(Reason::Invalid, TRUST_FAILED, chain(&error)))?;
            keys.push(key.to_string());
        }
        Record::write(&Self { keys }, snapshot, Txn::new())
            .map_err(|error| ApiError::new(Reason::Internal, TRUST_FAILED, chain(&error)))
    }

    /// Checks that one of the keys has signed the digests of all packages. Without keys, only a signature that is
    /// given must fit.
    pub fn check(&self, packages: &[PackageInfo], signed: Option<&SignedChecksums>) -> Result<(), ApiError> {
        if self.keys.is_empty() && signed.is_none() {
            return Ok(());
        }
        let refuse = |because: String| ApiError::new(Reason::Forbidden, START_FAILED, because);
        let Some(signed) = signed else {
            return Err(refuse("the cluster accepts only signed packages".to_owned())
                .hint(format!("put the release's SHA256SUMS and {SIGNATURE_FILE} beside them, or give its URL")));
        };
        signature::check_signer(signed, &self.keys, START_FAILED)?;
        packages.iter().try_for_each(|package| signature::check_listed(signed, package, START_FAILED))
    }
}
