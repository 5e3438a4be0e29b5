//! Arguments of `quorate explain`.

use clap::{Args, Subcommand};

use crate::{output::StatusOutput, value_error::ValueError};

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub struct Explain {
    #[command(subcommand)]
    pub story: Option<ExplainCommand>,
    /// Kind or field to document: pods; deploy.spec.strategy
    #[arg(value_name = "FIELD", required = true)]
    pub field: Option<String>,
}

#[derive(Debug, Subcommand)]
pub enum ExplainCommand {
    /// Explain why an object is waiting, restarting or unreachable, down to the root cause
    Why {
        /// Object to diagnose: pod web-1; deploy/web; svc/web; node/n1
        #[arg(required = true, value_name = "WHAT")]
        what: Vec<String>,
        /// Check whether NetworkPolicies allow this pod to connect to the Service or pod
        #[arg(long, value_name = "[NAMESPACE/]POD", value_parser = client_pod)]
        from: Option<ClientPod>,
    },
    /// Predict which workloads would move or stop if a node were lost, and which data is only there
    Loss {
        /// Node whose loss to predict: node/n2
        #[arg(required = true, value_name = "WHAT")]
        what: Vec<String>,
        /// Set the output format
        #[arg(short, long, value_enum, default_value_t = StatusOutput::Table)]
        output: StatusOutput,
    },
}

/// The pod that opens a connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientPod {
    /// `None` selects the effective namespace.
    pub namespace: Option<String>,
    pub name: String,
}

fn client_pod(text: &str) -> Result<ClientPod, ValueError> {
    let (namespace, name) = text.split_once('/').map_or((None, text), |(namespace, name)| (Some(namespace), name));
    if namespace == Some("") || name.is_empty() || name.contains('/') {
        return Err(ValueError::Pod(text.to_owned()));
    }
    Ok(ClientPod { namespace: namespace.map(str::to_owned), name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_pod_has_an_optional_namespace() {
        assert_eq!(client_pod("web").unwrap(), ClientPod { namespace: None, name: "web".into() });
        assert_eq!(client_pod("shop/web").unwrap(), ClientPod { namespace: Some("shop".into()), name: "web".into() });
        for invalid in ["", "/web", "shop/", "shop/pod/web"] {
            assert!(client_pod(invalid).is_err(), "{invalid}");
        }
    }
}
