//! The local ports of one instance. Each pair of source address and broker has its own range of them.
//!
//! [`used_up`] remembers the pairs that have none left.

pub mod used_up;
