//! The types of the admin API: routes, queries, views and requests between members. No I/O: `admin` serves them, `cli` reads them.
//!
//! `route` lists the paths, `url` has their syntax, `views` the JSON of an instance. The other files have one topic each.

pub mod bans;
pub mod busiest;
pub mod client_query;
pub mod clients;
pub mod closing;
pub mod events;
pub mod history;
pub mod level;
pub mod member_request;
pub mod members;
pub mod name;
pub mod orders;
pub mod problems;
pub(crate) mod route;
pub(crate) mod url;
pub mod views;
