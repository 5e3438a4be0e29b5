//! Pod and service networking.

pub mod proxy;
