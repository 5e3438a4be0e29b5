//! `quorate token`: create, list and revoke join tokens.
//!
//! A new token is printed once, alone on a line, and is not stored.

use std::time::Duration;

use quorate_args::Token;
use quorate_client::{
    administration::create_token,
    client::{Client, unexpected},
    error::CliError,
    output,
    session::Session,
};
use quorate_proto::{
    error::ApiError,
    join_token::{self, TokenError},
    rpc::{Request, Response, cluster::ClusterRequest},
};

pub(crate) async fn run(session: &mut Session<'_>, arguments: Token) -> Result<(), CliError> {
    match arguments {
        Token::Create { ttl, uses, worker } => {
            let token = match worker {
                true => create_for_workers(&session.client, ttl, uses).await?,
                false => create_token(&session.client, ttl, uses).await?,
            };
            writeln!(session.console.out, "{token}")?;
            writeln!(session.console.err, "Run on the joining machine:  quorate join --service <the token above>")?;
            Ok(())
        }
        Token::List => list(session).await,
        Token::Revoke { id } => {
            let id = token_id(id)?;
            let request = Request::RevokeToken { request: session.client.request_id(), id: id.clone() };
            match session.client.request(request.clone()).await? {
                Response::Done => writeln!(session.console.out, "token/{id} revoked")?,
                response => return Err(unexpected(&request, &response).into()),
            }
            Ok(())
        }
    }
}

/// Returns the ID in an argument that is an ID or a whole token. The secret is neither sent nor printed.
fn token_id(argument: String) -> Result<String, CliError> {
    if !argument.contains('.') {
        return Ok(argument);
    }
    let token: join_token::Token = argument.parse().map_err(|error: TokenError| {
        let hint = "pass the whole token, or its ID from `quorate token list`";
        CliError::usage("failed to revoke the token", error.to_string(), hint)
    })?;
    Ok(token.id.to_string())
}

async fn create_for_workers(client: &Client, lifetime: Duration, uses: u32) -> Result<String, ApiError> {
    let request = client.request_id();
    let request = ClusterRequest::CreateWorkerToken { request, lifetime_seconds: lifetime.as_secs(), uses };
    match client.request(Request::Cluster(request.clone())).await? {
        Response::Token(token) => Ok(token),
        response => Err(unexpected(&request, &response)),
    }
}

async fn list(session: &mut Session<'_>) -> Result<(), CliError> {
    let tokens = match session.client.request(Request::ListTokens).await? {
        Response::Tokens(tokens) => tokens,
        response => return Err(unexpected(&Request::ListTokens, &response).into()),
    };
    if tokens.is_empty() {
        writeln!(session.console.err, "No tokens found")?;
        return Ok(());
    }
    let rows = tokens.into_iter().map(|token| vec![token.id, token.uses_left.to_string(), token.expires]);
    output::table(&["ID", "USES LEFT", "EXPIRES"], rows, session.console.out)?;
    Ok(())
}
