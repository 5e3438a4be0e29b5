//! The interactive part of a login: the device flow, or a browser on this machine.

use std::time::Duration;

use quorate_apiserver::oidc::{MAX_TOKEN_SIZE, Metadata, Provider, ProviderError, RedirectListener, Tokens};
use quorate_client::{error::CliError, output::Console, transport::bearer::LoginDescription};
use quorate_host::clock::SystemRandom;
use quorate_proto::error::{ApiError, Reason};
use tokio::time::timeout;

use crate::browser::open_browser;

pub(crate) const LOGIN_FAILED: &str = "failed to log in";

/// The ports of kubelogin, so that one registration at the provider serves both programs.
const REDIRECT_PORTS: [u16; 2] = [8000, 18000];

const BROWSER_TIMEOUT_MINUTES: u64 = 10;

/// Lets the user log in at the provider. A provider without the device flow implies `use_browser`.
pub(crate) async fn obtain_tokens(
    description: &LoginDescription,
    use_browser: bool,
    console: &mut Console<'_>,
) -> Result<Tokens, CliError> {
    let provider = super::provider(description);
    let metadata = provider.discover(&description.settings.issuer).await.map_err(failed)?;
    let scopes = &description.settings.extra_scopes;
    let tokens = if use_browser || !metadata.has_device_flow() {
        browser_flow(provider, &metadata, scopes, console).await?
    } else {
        device_flow(provider, &metadata, scopes, console).await?
    };
    if tokens.id_token.0.len() > MAX_TOKEN_SIZE {
        let because = format!("the ID token is {} bytes, the limit is {MAX_TOKEN_SIZE}", tokens.id_token.0.len());
        let hint = "have the identity provider put fewer groups into the token";
        return Err(ApiError::new(Reason::TooLarge, LOGIN_FAILED, because).hint(hint).into());
    }
    Ok(tokens)
}

async fn device_flow(
    provider: Provider<'_>,
    metadata: &Metadata,
    scopes: &[String],
    console: &mut Console<'_>,
) -> Result<Tokens, CliError> {
    let authorization = provider.authorize_device(metadata, scopes, &SystemRandom).await.map_err(failed)?;
    writeln!(console.err, "To log in, open this page on any device:")?;
    writeln!(console.err, "\n  {}\n", authorization.verification_uri)?;
    writeln!(console.err, "and enter or confirm the code {}", authorization.user_code)?;
    // A provider may report such a policy only on its page.
    writeln!(console.err, "If the provider blocks logins with a code, add --browser.")?;
    console.err.flush()?;
    Ok(provider.wait_for_approval(metadata, &authorization).await.map_err(failed)?)
}

async fn browser_flow(
    provider: Provider<'_>,
    metadata: &Metadata,
    scopes: &[String],
    console: &mut Console<'_>,
) -> Result<Tokens, CliError> {
    let cannot_listen = |error| {
        let [first, second] = REDIRECT_PORTS;
        let because = format!("failed to listen for the browser on port {first} or {second} of localhost: {error}");
        ApiError::new(Reason::Conflict, LOGIN_FAILED, because).hint("stop the program that uses one of these ports")
    };
    let listener = RedirectListener::bind(&REDIRECT_PORTS).await.map_err(cannot_listen)?;
    let uri = listener.uri();
    let authorization = provider.authorize_code(metadata, scopes, uri.clone(), &SystemRandom).map_err(failed)?;
    writeln!(console.err, "To log in, open this page in a browser on this machine:")?;
    writeln!(console.err, "\n  {}\n", authorization.page)?;
    writeln!(console.err, "Waiting for its redirect to {uri}")?;
    if let Err(error) = open_browser(&authorization.page) {
        writeln!(console.err, "note: failed to start a browser: {error}")?;
    }
    console.err.flush()?;
    let received = timeout(Duration::from_mins(BROWSER_TIMEOUT_MINUTES), listener.receive(&authorization)).await;
    let received = received.map_err(|_| {
        let because = format!("no browser was redirected within {BROWSER_TIMEOUT_MINUTES} minutes");
        ApiError::new(Reason::Timeout, LOGIN_FAILED, because)
            .hint(format!("the provider must allow the redirect URI {uri}"))
    })?;
    let code = received.map_err(cannot_listen)?.map_err(failed)?;
    Ok(provider.redeem_code(metadata, &authorization, &code).await.map_err(failed)?)
}

#[expect(clippy::needless_pass_by_value, reason = "it is passed to `map_err`")]
fn failed(error: ProviderError) -> ApiError {
    error.to_api_error(LOGIN_FAILED)
}
