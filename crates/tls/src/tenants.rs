//! Decides for one connection whether its client belongs to the tenants of a reserved pool.
//!
//! The decision rests on the client's certificate alone. Server names, rules and listeners only say
//! where a client wants to go, and a renewal can change which CA a name selects.

use super::identity::ClientCaFile;
use super::store::Store;
use std::path::PathBuf;
use std::sync::Arc;
use tidegate_wire::tls::state::TlsState;

/// The CAs whose clients may use a reserved pool. Without any, no client may.
#[derive(Debug)]
pub struct TenantCas {
    files: Vec<PathBuf>,
    /// The listener that reads each of the files.
    stores: Vec<Arc<Store>>,
}

impl TenantCas {
    /// `owners`: each `client_ca` of a certificate, after the store of its listener.
    pub fn new(owners: impl Iterator<Item = (Arc<Store>, PathBuf)>) -> Self {
        let (stores, files) = owners.unzip();
        Self { files, stores }
    }

    /// The files of the CAs.
    pub fn files(&self) -> &[PathBuf] {
        &self.files
    }

    /// Whether the client of a complete handshake has a certificate from one of these CAs.
    ///
    /// That costs nothing if the handshake has used the same file. Another file may be a copy, or
    /// a bundle with the CAs of strangers, so the client's chain is then verified again.
    pub fn admit(&self, connection: &TlsState, verified_by: Option<&ClientCaFile>) -> bool {
        let chain = connection.certificates();
        let mut owners = self.stores.iter().zip(&self.files);
        !chain.is_empty()
            && (verified_by.is_some_and(|file| self.files.contains(&file.0))
                || owners.any(|(store, file)| store.verifies(file, chain)))
    }
}
