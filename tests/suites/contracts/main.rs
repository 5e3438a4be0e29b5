//! Checks of the product against the repository's files: released formats, examples, reference pages,
//! and the commands that messages name.

mod commands;
mod compatibility;
mod examples;
mod fields;
mod inventory;
mod settings;
