//! Repository checks: conventions, released formats, examples and generated pages.

mod compatibility;
mod examples;
mod fields;
mod tidy;
