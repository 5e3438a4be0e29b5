//! Workload rules shared by the controllers, the API server and the CLI.

pub mod autoscaler;
pub mod cron_schedule;
pub mod disruption_budget;
pub mod job;
pub mod rollout;
pub mod scheduled_service;
