//! Checks of the layout and the docs: conventions, import cycles, links and reference pages.

mod console;
mod cycles;
mod gates;
mod leader_writes;
mod links;
mod manual;
mod reference;
mod shared_resources;
mod status_fields;
mod tidy;
mod views;
