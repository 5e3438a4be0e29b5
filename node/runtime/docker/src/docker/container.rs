//! Docker containers: conversion from specs, listing, and the settings of a create request.

pub(crate) mod cache;
pub(crate) mod convert;
pub(crate) mod host_devices;
mod huge_pages;
mod kept_files;
mod list;
mod log_links;
pub(crate) mod options;
mod primary_group;
pub(crate) mod recursive_read_only;
mod run_state;
pub(crate) mod security_profile;
pub(crate) mod selinux;
