//! What a connection that stays in an old process tells its instance.

use super::Relay;
use super::direction::BrokerGoodbye;
use crate::relay::admission::Admission;
use crate::relay::keeper::KeeperReport;
use crate::relay::keeper::messages::{Base64, ClientRecord, RecordChange};
use std::sync::Arc;
use tidegate_runtime::local_ports::local_end;
use tidegate_tls::{TlsState, serial_and_issuer};

impl Relay {
    /// Sends the connection's record, if this is an old process. `is_new`: nobody has counted its
    /// login yet.
    pub(crate) fn report(&self, admitted: Option<&impl Admission>, is_new: bool) {
        self.guard.context.registry.report(|| {
            let sent = self.client.tls().map(TlsState::certificates).unwrap_or_default();
            let names = sent.iter().filter_map(|certificate| serial_and_issuer(certificate));
            let record = ClientRecord {
                is_new,
                // A hold takes a slot of its own.
                has_slot: self.slot.is_some() && self.goodbye() != BrokerGoodbye::Hold,
                source: local_end(self.broker.socket()).map(|local| local.ip()),
                sources: (admitted.into_iter().flat_map(Admission::counts_for))
                    .map(|counted| (counted.source, counted.max))
                    .collect(),
                certificates: names
                    .map(|(serial, issuer)| [serial, issuer].map(Base64::from))
                    .collect(),
                ..self.guard.record()
            };
            KeeperReport::Record(Arc::clone(&self.guard.connection), Box::new(record))
        });
    }

    /// The certificates that the client has sent.
    pub(crate) fn chain(&self) -> Vec<Base64> {
        let sent = self.client.tls().map(TlsState::certificates).unwrap_or_default();
        sent.iter().map(|certificate| Base64::from(&certificate[..])).collect()
    }

    /// The connection no longer counts at its broker.
    pub(super) fn drop_slot(&mut self) {
        if self.slot.take().is_some() {
            self.guard.report(RecordChange::SlotReleased);
        }
    }
}
