//! The protocols of node plugins.
