//! Withholds session tickets that would end a client's connection. A ticket only saves work, so in
//! doubt the client gets none.
//!
//! A `wolfSSL` that was built with the middlebox mode looks like the libraries that accept a
//! ticket, so it needs `tls.tickets = "off"`. With TLS 1.3, the ticket is sent with the CONNACK, so
//! a test that ends after the handshake receives none.

use crate::client_hello::ClientHello;
use rustls::server::ProducesTickets;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// Whether this client of TLS 1.3 may be wolfSSL. That ends the connection at a ticket whose nonce
/// has more than 8 bytes, and the nonce of rustls has 32.
///
/// wolfSSL only sends a session id together with a ticket, and would resume without a key exchange.
/// OpenSSL, Go, Java and browsers always send a session id, for the sake of middleboxes. Other
/// libraries that are mistaken for it lose at most the resumption.
pub(super) fn may_reject_tickets(hello: &ClientHello) -> bool {
    !hello.has_session_id || hello.has_ticket() && hello.resumes_without_exchange
}

/// For one connection: issues a ticket only if the client has brought a valid one, which proves
/// that it takes them.
pub(super) fn only_renewed(tickets: Arc<dyn ProducesTickets>) -> Arc<dyn ProducesTickets> {
    Arc::new(WithheldTickets { tickets, bytes_max: usize::MAX, are_taken: false.into() })
}

/// Wraps `tickets` so that none above `bytes_max` is issued. A ticket contains the client's
/// certificates, so it may exceed a record, and Mbed TLS cannot join it from two.
pub(super) fn at_most(
    bytes_max: usize,
    tickets: Arc<dyn ProducesTickets>,
) -> Arc<dyn ProducesTickets> {
    Arc::new(WithheldTickets { tickets, bytes_max, are_taken: true.into() })
}

#[derive(Debug)]
struct WithheldTickets {
    tickets: Arc<dyn ProducesTickets>,
    bytes_max: usize,
    are_taken: AtomicBool,
}

impl ProducesTickets for WithheldTickets {
    fn enabled(&self) -> bool {
        self.tickets.enabled()
    }

    fn lifetime(&self) -> u32 {
        self.tickets.lifetime()
    }

    fn encrypt(&self, session: &[u8]) -> Option<Vec<u8>> {
        if !self.are_taken.load(Relaxed) {
            return None;
        }
        self.tickets.encrypt(session).filter(|ticket| ticket.len() <= self.bytes_max)
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.tickets.decrypt(ticket).inspect(|_| self.are_taken.store(true, Relaxed))
    }
}
