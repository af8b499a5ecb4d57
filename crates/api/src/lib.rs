//! The types of the admin API: routes, queries, views and requests between members. No I/O: `admin`
//! serves them, `cli` reads them.
//!
//! `route` lists the paths, `url` has their syntax, `views` the JSON of an instance. The other
//! files have one topic each.
//!
//! A command also reads the views of other releases. So a missing field has its default, an unknown
//! one is ignored, and a word of a fixed set is `lenient`. `schema` writes docs/api.schema.json
//! from the views; the comments of their fields are its descriptions.

// Exceptions use `expect`, which warns when they are no longer needed.
#![warn(clippy::allow_attributes)]

pub mod acme;
pub mod bans;
pub mod busiest;
pub mod client_query;
pub mod clients;
pub mod closing;
pub mod events;
pub mod history;
pub mod lenient;
pub mod level_query;
pub mod listeners;
pub mod member_reply;
pub mod member_request;
pub mod members;
pub mod name;
pub mod name_bans;
pub mod orders;
pub mod problems;
pub mod route;
#[cfg(test)]
mod schema;
pub mod url;
pub mod views;
