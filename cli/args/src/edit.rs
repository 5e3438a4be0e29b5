//! Arguments of `quorate edit`, `patch` and `set`.

use clap::{Args, Subcommand, ValueEnum};

use crate::{options::DryRunArgs, value_error::ValueError};

#[derive(Debug, Args)]
pub struct Edit {
    /// Object to edit: deploy/web; svc web
    #[arg(required = true, value_name = "WHAT")]
    pub what: Vec<String>,
}

/// The patch format, which determines how lists are combined.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PatchType {
    Strategic,
    Merge,
    Json,
}

#[derive(Debug, Args)]
pub struct Patch {
    /// Object to patch: deploy/web; svc web
    #[arg(required = true, value_name = "WHAT")]
    pub what: Vec<String>,
    /// Fields to change, as YAML or JSON; null removes a field
    #[arg(short, long, value_name = "PATCH")]
    pub patch: String,
    /// Patch type: strategic merges lists such as containers by name, merge replaces them, json takes a list of operations (RFC 6902)
    #[arg(long = "type", value_name = "TYPE", value_enum, default_value_t = PatchType::Strategic)]
    pub patch_type: PatchType,
    #[command(flatten)]
    pub trial: DryRunArgs,
}

#[derive(Debug, Subcommand)]
pub enum Set {
    /// Update container images
    Image(SetImage),
    /// Update container environment variables
    Env(SetEnv),
    /// Update container resource requests and limits
    Resources(SetResources),
}

#[derive(Debug, Args)]
pub struct SetImage {
    /// Object, then CONTAINER=IMAGE, or *=IMAGE for all containers: deploy/web web=web:2
    #[arg(required = true, value_name = "WHAT CONTAINER=IMAGE")]
    pub words: Vec<String>,
    #[command(flatten)]
    pub trial: DryRunArgs,
}

#[derive(Debug, Args)]
pub struct SetEnv {
    /// Object, then NAME=VALUE to set or NAME- to remove: deploy/web MODE=new OLD-
    #[arg(required = true, value_name = "WHAT NAME=VALUE")]
    pub words: Vec<String>,
    /// Update only this container
    #[arg(short, long = "containers", value_name = "NAME", default_value = "*", hide_default_value = true)]
    pub container: String,
    #[command(flatten)]
    pub trial: DryRunArgs,
}

#[derive(Debug, Args)]
pub struct SetResources {
    /// Object to update: deploy/web; deploy web
    #[arg(required = true, value_name = "WHAT")]
    pub what: Vec<String>,
    /// Update only this container
    #[arg(short, long = "containers", value_name = "NAME", default_value = "*", hide_default_value = true)]
    pub container: String,
    /// Resource limits: cpu=500m,memory=512Mi
    #[arg(long, value_name = "AMOUNTS", value_delimiter = ',', value_parser = amount)]
    pub limits: Vec<ResourceAmount>,
    /// Resource requests: cpu=100m,memory=256Mi
    #[arg(long, value_name = "AMOUNTS", value_delimiter = ',', value_parser = amount)]
    pub requests: Vec<ResourceAmount>,
    #[command(flatten)]
    pub trial: DryRunArgs,
}

/// A quantity of a named resource.
#[derive(Debug, Clone)]
pub struct ResourceAmount {
    pub resource: String,
    pub quantity: String,
}

fn amount(text: &str) -> Result<ResourceAmount, ValueError> {
    match text.split_once('=') {
        Some((resource, quantity)) if !resource.is_empty() && !quantity.is_empty() => {
            Ok(ResourceAmount { resource: resource.to_owned(), quantity: quantity.to_owned() })
        }
        _ => Err(ValueError::Amount(text.to_owned())),
    }
}
