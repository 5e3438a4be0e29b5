//! TXT records through Cloudflare's API v4.
//!
//! Invariant: no error quotes the token or a response's text, because errors reach the events of every namespace.

use bytes::Bytes;
use hyper::{
    Method, Request, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE},
};
use serde_json::{Value, json};
use thiserror::Error;

use super::http::{Client, HttpError};

/// The address of the API.
pub(super) const DEFAULT_URL: &str = "https://api.cloudflare.com/client/v4";

/// The shortest time to live that every plan accepts, in seconds.
const TTL: u32 = 60;

/// The error codes for a record that exists with the same name and content.
const ALREADY_EXISTS: [u64; 2] = [81057, 81058];

/// The access to the zones of an account.
#[derive(Clone)]
pub(super) struct CloudflareAccount {
    /// The URL of the API, without a trailing slash.
    pub url: String,
    pub token: String,
}

/// A failure of a request to Cloudflare.
#[derive(Debug, Error)]
pub enum CloudflareError {
    /// The request has no response.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The API has refused the request.
    #[error("the API answered {status} with the error codes {codes:?}; `api-token` needs Zone:Read and DNS:Edit")]
    Refused {
        /// The status of the response.
        status: StatusCode,
        /// The codes in its body.
        codes: Vec<u64>,
    },
    /// None of the name's parents is a zone.
    #[error("`api-token` has access to no zone that contains {0}")]
    NoZone(String),
}

impl CloudflareAccount {
    /// Adds a TXT record, unless it exists. `name` has no trailing dot.
    pub(super) async fn add(&self, client: &Client, name: &str, value: &str) -> Result<(), CloudflareError> {
        let path = self.records_path(client, name).await?;
        let record = json!({"type": "TXT", "name": name, "content": format!("\"{value}\""), "ttl": TTL});
        match self.call(client, Method::POST, &path, Some(&record)).await {
            Err(CloudflareError::Refused { codes, .. }) if codes.iter().any(|code| ALREADY_EXISTS.contains(code)) => {
                Ok(())
            }
            added => added.map(drop),
        }
    }

    /// Deletes the TXT records with this name and value. Others of the name may be those of another order.
    pub(super) async fn remove(&self, client: &Client, name: &str, value: &str) -> Result<(), CloudflareError> {
        let path = self.records_path(client, name).await?;
        let records = self.call(client, Method::GET, &format!("{path}?type=TXT&name={name}"), None).await?;
        for record in records.as_array().into_iter().flatten() {
            let is_own = record["content"].as_str().is_some_and(|content| content.trim_matches('"') == value);
            if let Some(id) = record["id"].as_str().filter(|_| is_own) {
                self.call(client, Method::DELETE, &format!("{path}/{id}"), None).await?;
            }
        }
        Ok(())
    }

    /// Returns the path of the records of the innermost zone that contains a name.
    async fn records_path(&self, client: &Client, name: &str) -> Result<String, CloudflareError> {
        let parents = std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1));
        for zone in parents.skip(1).filter(|parent| parent.contains('.')) {
            let zones = self.call(client, Method::GET, &format!("zones?name={zone}"), None).await?;
            if let Some(id) = zones[0]["id"].as_str() {
                return Ok(format!("zones/{id}/dns_records"));
            }
        }
        Err(CloudflareError::NoZone(name.to_owned()))
    }

    /// Sends a request, and returns the `result` of its response.
    async fn call(
        &self,
        client: &Client,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<Value, CloudflareError> {
        let request = Request::builder()
            .method(method)
            .uri(format!("{}/{path}", self.url))
            .header(AUTHORIZATION, format!("Bearer {}", self.token))
            .header(CONTENT_TYPE, "application/json")
            .body(Bytes::from(body.map(Value::to_string).unwrap_or_default()));
        let response = client.with_host_roots().send(request.map_err(HttpError::from)?).await?;
        // The body of a proxy's error page is no JSON, and its status says enough.
        let mut envelope: Value = serde_json::from_slice(response.body()).unwrap_or_default();
        if response.status().is_success() && envelope["success"] == true {
            return Ok(envelope["result"].take());
        }
        let codes = envelope["errors"].as_array().into_iter().flatten().filter_map(|error| error["code"].as_u64());
        Err(CloudflareError::Refused { status: response.status(), codes: codes.collect() })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use http_body_util::{BodyExt as _, Full};
    use hyper::{Response, body::Incoming, server::conn::http1, service::service_fn};
    use hyper_util::rt::TokioIo;
    use parking_lot::Mutex;
    use tokio::net::TcpListener;

    use super::*;
    use crate::acme::tests::plain_client;

    /// Answers as the API does for an account with the zone `example.com`.
    async fn respond(request: Request<Incoming>, records: &Mutex<Vec<Value>>) -> (u16, Value) {
        let (head, body) = request.into_parts();
        let body = body.collect().await.unwrap().to_bytes();
        let ok = |result: Value| (200, json!({"success": true, "errors": [], "result": result}));
        let error =
            |status, code: u32| (status, json!({"success": false, "errors": [{"code": code, "message": "good"}]}));
        let mut records = records.lock();
        match (head.method.as_str(), head.uri.to_string().strip_prefix("/client/v4/zones").unwrap()) {
            _ if head.headers[AUTHORIZATION] != "Bearer good" => error(403, 9109),
            ("GET", "?name=example.com") => ok(json!([{"id": "z1"}])),
            ("GET", "/z1/dns_records?type=TXT&name=_acme-challenge.lan.example.com") => ok(json!(*records)),
            ("GET", _) => ok(json!([])),
            ("POST", "/z1/dns_records") => {
                let mut record: Value = serde_json::from_slice(&body).unwrap();
                if records.iter().any(|known| known["content"] == record["content"]) {
                    return error(400, 81058);
                }
                record["id"] = json!(format!("r{}", records.len()));
                records.push(record.clone());
                ok(record)
            }
            ("DELETE", path) => {
                records.retain(|record| path != format!("/z1/dns_records/{}", record["id"].as_str().unwrap()));
                ok(json!({}))
            }
            _ => error(404, 7003),
        }
    }

    async fn serve(listener: TcpListener, records: Arc<Mutex<Vec<Value>>>) {
        while let Ok((socket, _)) = listener.accept().await {
            let service = service_fn(|request| async {
                let (status, body) = respond(request, &records).await;
                let body = Full::new(Bytes::from(body.to_string()));
                Ok::<_, !>(Response::builder().status(status).body(body).unwrap())
            });
            http1::Builder::new().keep_alive(false).serve_connection(TokioIo::new(socket), service).await.unwrap();
        }
    }

    #[tokio::test]
    async fn record_is_added_to_its_zone_once_and_removed_without_those_of_other_orders() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/client/v4", listener.local_addr().unwrap());
        let records = Arc::new(Mutex::new(Vec::new()));
        let (client, name) = (plain_client(), "_acme-challenge.lan.example.com");
        let exercise = async {
            let account = CloudflareAccount { url: url.clone(), token: "good".to_owned() };
            for value in ["own", "own", "other"] {
                account.add(&client, name, value).await.unwrap();
            }
            account.remove(&client, name, "own").await.unwrap();
            assert_eq!(
                *records.lock(),
                [json!({"id": "r1", "type": "TXT", "name": name, "content": "\"other\"", "ttl": 60})]
            );

            let foreign = account.add(&client, "_acme-challenge.example.org", "own").await;
            assert!(matches!(foreign, Err(CloudflareError::NoZone(_))));
            let revoked = CloudflareAccount { url, token: "revoked".to_owned() };
            let refusal = revoked.add(&client, name, "own").await.unwrap_err().to_string();
            assert!(
                refusal.contains("[9109]") && !refusal.contains("revoked") && !refusal.contains("good"),
                "{refusal}"
            );
        };
        tokio::select! {
            () = serve(listener, Arc::clone(&records)) => panic!("the mock has ended"),
            () = exercise => {}
        }
    }
}
