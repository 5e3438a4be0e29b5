//! Docker containers: conversion from specs, listing, statistics and termination state.

pub(crate) mod cache;
pub(crate) mod cgroup;
pub(crate) mod convert;
pub(crate) mod host_devices;
pub(crate) mod huge_pages;
mod list;
pub(crate) mod log_links;
pub(crate) mod marker;
pub(crate) mod oom_score;
pub(crate) mod options;
mod primary_group;
pub(crate) mod security_profile;
pub(crate) mod selinux;
pub(crate) mod stats;
pub(crate) mod termination_message;
