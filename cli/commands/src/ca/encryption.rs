//! `quorate ca decrypt` and `quorate ca encrypt`: the form in which Secrets are stored.

use quorate_args::WaitFlags;
use quorate_client::{
    administration,
    client::Client,
    error::CliError,
    follower::{Follower, Step, deadline},
    session::Session,
};
use quorate_proto::{
    error::{ApiError, Reason},
    rpc::{cluster::ClusterRequest, cluster_status::EncryptionState},
};

use super::{describe_encryption, key_status};

const DECRYPT_FAILED: &str = "failed to decrypt the Secrets";
const ENCRYPT_FAILED: &str = "failed to encrypt the Secrets";

/// Makes the cluster store its Secrets in clear text, if the user has confirmed that.
pub(super) async fn decrypt(session: &mut Session<'_>, is_confirmed: bool) -> Result<(), CliError> {
    if !is_confirmed {
        let because = "this would write all Secrets in clear text to the disk of every member";
        return Err(CliError::usage(DECRYPT_FAILED, because, "pass --yes if a member must run release 0.1"));
    }
    start(&session.client, ClusterRequest::DecryptSecrets, DECRYPT_FAILED).await?;
    writeln!(session.console.out, "Started to store Secrets in clear text, so members can run release 0.1.")?;
    writeln!(
        session.console.out,
        "Encryption resumes when the last of them is upgraded or removed, or with `quorate ca encrypt`."
    )?;
    Ok(())
}

/// Makes the cluster encrypt its Secrets again.
pub(super) async fn encrypt(session: &mut Session<'_>, waiting: &WaitFlags) -> Result<(), CliError> {
    start(&session.client, ClusterRequest::EncryptSecrets, ENCRYPT_FAILED).await?;
    if !waiting.wait {
        writeln!(session.console.out, "Started to encrypt the Secrets. `quorate ca status` shows the progress.")?;
        return Ok(());
    }
    let poll = async || -> Result<_, ApiError> {
        let health = administration::health(&session.client).await;
        Ok(match health.and_then(|health| key_status(&health, ENCRYPT_FAILED).map(|keys| keys.encryption)) {
            Ok(EncryptionState::Encrypted) => Step::Done(()),
            Ok(state) => Step::Pending(format!("Secrets are {}", describe_encryption(state))),
            Err(error) => Step::Unknown(error),
        })
    };
    let followed = Follower::until(deadline(waiting.timeout)).follow(poll).await;
    followed.map_err(|error| error.into_error("the encryption of the Secrets"))?;
    writeln!(session.console.out, "Secrets are encrypted.")?;
    Ok(())
}

/// Sends a request that neither release 0.1 nor release 0.2 can decode.
async fn start(client: &Client, request: ClusterRequest, what: &str) -> Result<(), ApiError> {
    administration::start(client, request, what).await.map_err(|error| match error.reason {
        Reason::BadRequest => error.hint("send the command to a member that runs release 0.3 or later"),
        _ => error,
    })
}
