//! The API server: turns requests into transactions, and store state into responses.
//!
//! All clients (the CLI, the REST layer, other nodes and status reports) go through [`Api`] and the
//! same pure pipeline. Storage and node services sit behind the traits [`ObjectStore`],
//! [`KeyValue`] and [`ClusterBackend`], which `node/daemon/` implements.
//!
//! | Modules | Job |
//! |---|---|
//! | `handlers`, `rest` | The requests, and the Kubernetes REST API as another encoding of them |
//! | `access`, `authorization`, `oidc` | Authentication and audit, the pure RBAC authorizer, ID tokens |
//! | `pipeline`, `dynamic_admission` | The write pipeline, and the webhooks between its two planning steps |
//! | `strategy`, `custom_resources` | Each kind's defaults, validation and columns, also from a CRD |
//! | `zero_values` | The keys that Kubernetes always writes, which stored templates omit |
//! | `budgets` | Each client's share of the node |
//!
//! Invariant: every proposed write has been authorized, strictly decoded, defaulted, admitted and
//! validated. Every transaction compares the state that it was planned on.

mod access;
mod aggregation;
mod authorization;
mod autoscaler_client;
mod backend;
mod budgets;
mod custom_resources;
mod defaults;
mod dynamic_admission;
mod egress;
mod errors;
#[cfg(any(test, feature = "fuzz"))]
pub mod fuzz;
mod handlers;
mod metrics;
pub mod notification_client;
pub mod notification_settings;
pub mod offline;
pub mod oidc;
pub mod pipeline;
mod printers;
mod registry;
pub mod rest;
mod scale;
#[cfg(feature = "simulation")]
pub mod simulation;
mod strategy;
#[cfg(test)]
mod testing;
mod validation;
mod webhook;
mod zero_values;

use quorate_cel::{self as cel, pattern};

pub use self::{
    access::{AccessControl, AuditSink},
    authorization::rbac::is_allowed,
    autoscaler_client::AutoscalerClient,
    backend::{
        ApiSettings, Attributes, Caller, ChangeStream, ClusterBackend, Connection, Credential, DeliveryStream,
        Destination, IdToken, KeyValue, NodeReport, ObjectStore, QueryError, Security, SiteObjects, StoreUsage, User,
        UserInfo, VolumeBackend, WatchEnd, WriteResult, tolerate_missing_close,
    },
    budgets::{BudgetExceeded, BudgetPermit, Budgets, LARGE_MESSAGE_SIZE, Resource, Tenant, TenantBudgets},
    errors::{FieldError, FieldReason, StatusError},
    handlers::{Api, KeyRefreshError, PodReviewError, PodReviewer},
    metrics::register_metrics,
    printers::Column,
    registry::ResourceRegistry,
    strategy::Strategy,
    validation::SyntaxError,
};
