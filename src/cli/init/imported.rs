//! `init --from`: fits the listeners and pools of an import to the directory and the hosts of a
//! tier.
//!
//! It copies no file of the source. Private keys stay where they are, and so do the certificates
//! and lists that other programs renew.

use super::configuration;
use super::folder::NewFile;
use super::host::HostAddress;
use super::placement::{self, Placement};
use super::plan::{PlannedInstance, PortUse, TierPlan};
use crate::cli::{CliError, import};
use crate::config::{Environment as _, System};
use anyhow::Context as _;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use tidegate_import::{AddressList, EmqxPool, ImportedListener, ImportedTables, LeftOutPort};

/// An import that is ready to be written for each instance.
pub(super) struct ImportedSource {
    tables: ImportedTables<'static>,
    lists: Vec<AddressList>,
    listeners: Vec<PlacedListener>,
    needed_files: BTreeSet<String>,
    /// `None`: without `--emqx`.
    emqx_pools: Option<Vec<EmqxPool>>,
}

struct PlacedListener {
    imported: ImportedListener,
    /// The source's address, with `--port-offset`. `None`: `bind` has a variable, and stays as it
    /// is.
    address: Option<SocketAddr>,
    placement: Placement,
}

/// What the next steps say about an import.
pub(super) struct ImportSummary {
    pub(super) todos: usize,
    /// The name and `bind` of each listener of the first instance that is not commented out.
    pub(super) listeners: Vec<(String, String)>,
    pub(super) left_out: Vec<LeftOutPort>,
    /// The names of the listeners that read no MQTT.
    pub(super) unread_listeners: Vec<String>,
    pub(super) pools: Vec<String>,
    /// The names of the pools that do not count connections.
    pub(super) hashing_pools: Vec<String>,
    /// `None`: without `--emqx`.
    pub(super) emqx_pools: Option<Vec<EmqxPool>>,
    /// The names of the address lists that were written.
    pub(super) lists: Vec<String>,
    /// The files of the source that the configuration names.
    pub(super) needed_files: BTreeSet<String>,
    /// The configuration has a password, a header or a query of a health check.
    pub(super) has_secret: bool,
}

impl ImportedSource {
    pub(super) fn read(
        paths: &[PathBuf],
        tier: &[HostAddress],
        port_offset: u16,
        is_emqx: bool,
    ) -> Result<Self, CliError> {
        let (mut tables, lists) = import::accepted(paths)?;
        // This needs the ports of the source.
        let emqx_pools = is_emqx.then(|| tables.prepare_for_emqx());
        let left_out = tables.left_out_ports().into_iter();
        let others: Vec<_> = left_out
            .filter_map(|port| Some(port.address.parse::<SocketAddr>().ok()?.ip()))
            .collect();
        let listeners = place(tables.listeners(), &others, tier, port_offset)?;
        let binds = listeners.iter().filter_map(|listener| Some(listener.address?.ip()));
        let known: Vec<_> = binds.chain(others).collect();
        let keeps_host = placement::keeps_host(&known, tier, |ip| System.is_own_address(ip));
        for PlacedListener { imported, placement, .. } in &listeners {
            match placement.todo() {
                Some(_) if keeps_host && *placement == Placement::Loopback => {}
                Some(todo) if placement.is_commented_out() => {
                    tables.comment_out(&imported.name, todo);
                }
                Some(todo) => tables.add_todo(&imported.name, todo),
                None => {}
            }
        }
        if !tier.is_empty() {
            tables.leave_out_source_addresses();
        }
        if !keeps_host && tier.first().is_some_and(|host| !host.is_loopback()) {
            tables.report_old_host();
        }
        tables.report_container_names();
        let directory = std::env::current_dir().context("cannot resolve the working directory")?;
        let directory =
            directory.to_str().context("the name of the working directory is not UTF-8")?;
        let needed_files = tables.resolve_paths(directory);
        Ok(Self { tables, lists, listeners, needed_files, emqx_pools })
    }

    /// The ports of all listeners, including those that the operator may still enable.
    pub(super) fn ports(&self) -> Vec<u16> {
        self.listeners.iter().filter_map(|listener| Some(listener.address?.port())).collect()
    }

    /// Adds the address lists, and the configuration of each instance.
    pub(super) fn add_files(mut self, plan: &TierPlan, files: &mut Vec<NewFile>) -> ImportSummary {
        let has_secret = self.tables.has_secret();
        let new_file = if has_secret { NewFile::secret } else { NewFile::public };
        // With the addresses of the source, which the loop replaces.
        let left_out = self.tables.left_out_ports();
        let mut todos = 0;
        for instance in &plan.instances {
            self.tables.set_binds(self.listeners.iter().map(|listener| listener.bind(instance)));
            let embedded = self.tables.embedded(|name| {
                let pool = self.emqx_pools.iter().flatten().find(|pool| pool.name == name);
                pool.map(configuration::emqx_pool_end).unwrap_or_default()
            });
            todos = embedded.todos;
            let text = configuration::imported_text(plan, instance, &embedded);
            files.push(new_file(&instance.file(), text));
        }
        let lists = self.lists.iter().map(|list| list.name.clone()).collect();
        files.extend(self.lists.into_iter().map(|list| NewFile::public(&list.name, list.text)));
        let open = self
            .listeners
            .iter()
            .filter(|one| one.imported.is_open && !one.placement.is_commented_out());
        ImportSummary {
            todos,
            unread_listeners: open
                .clone()
                .filter(|one| one.imported.is_unread)
                .map(|one| one.imported.name.clone())
                .collect(),
            listeners: open
                .map(|one| (one.imported.name.clone(), one.bind(&plan.instances[0])))
                .collect(),
            left_out,
            pools: self.tables.pool_names(),
            hashing_pools: self.tables.hashing_pool_names(),
            emqx_pools: self.emqx_pools,
            lists,
            needed_files: self.needed_files,
            has_secret,
        }
    }
}

impl PlacedListener {
    fn bind(&self, instance: &PlannedInstance) -> String {
        let Some(mut address) = self.address else {
            return self.imported.bind.clone();
        };
        if matches!(self.placement, Placement::OwnAddress | Placement::AllAddresses) {
            address.set_ip(instance.bind_ip(PortUse::Mqtt));
        }
        address.to_string()
    }
}

fn place(
    listeners: Vec<ImportedListener>,
    others: &[IpAddr],
    tier: &[HostAddress],
    port_offset: u16,
) -> Result<Vec<PlacedListener>, CliError> {
    let mut placed = Vec::new();
    for imported in listeners {
        let address = imported.bind.parse().ok();
        let address = address.map(|address| with_offset(address, port_offset)).transpose()?;
        placed.push(PlacedListener { imported, address, placement: Placement::Unchanged });
    }
    let open = placed.iter_mut().filter(|listener| listener.imported.is_open);
    let (addresses, placements): (Vec<_>, Vec<_>) =
        open.filter_map(|listener| Some((listener.address?, &mut listener.placement))).unzip();
    for (placement, decided) in
        placements.into_iter().zip(placement::place(&addresses, others, tier))
    {
        *placement = decided;
    }
    // A listener that is commented out is placed after the others, so that it displaces none.
    for listener in placed.iter_mut().filter(|listener| !listener.imported.is_open) {
        if let Some(own) = listener.address {
            let binds = [addresses.as_slice(), &[own]].concat();
            listener.placement = placement::place(&binds, others, tier)[addresses.len()];
        }
    }
    Ok(placed)
}

fn with_offset(mut address: SocketAddr, port_offset: u16) -> Result<SocketAddr, CliError> {
    let Some(port) = address.port().checked_add(port_offset) else {
        let (port, max) = (address.port(), u16::MAX - address.port());
        let text = format!(
            "tidegate: --port-offset: too large for the imported port {port}; write at most {max}"
        );
        return Err(CliError::Refused(vec![text]));
    };
    address.set_port(port);
    Ok(address)
}
