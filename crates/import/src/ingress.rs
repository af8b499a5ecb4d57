//! The TCP services of ingress-nginx: a `ConfigMap` with a port and `NAMESPACE/SERVICE:PORT` in each line, or the same in the values of
//! its Helm chart.

use crate::model::{DraftConfig, DraftListener, DraftPool};
use crate::note::SourcePos;
use crate::protocol::{self, ProtocolHints};
use crate::sources::ImportError;
use crate::yaml;
use std::collections::HashMap;

/// `NAMESPACE/SERVICE:PORT:PROXY:PROXY`
struct Service<'a> {
    namespace: &'a str,
    name: &'a str,
    /// A number or a name.
    port: &'a str,
    /// Clients come through a balancer that sends a header.
    accepts_proxy: bool,
    sends_proxy: bool,
}

impl<'a> Service<'a> {
    fn read(text: &'a str) -> Option<Self> {
        let (namespace, rest) = text.split_once('/')?;
        let mut parts = rest.split(':');
        let (name, port) = (parts.next()?, parts.next()?);
        let is_good = |text: &str| {
            !text.is_empty()
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        };
        let mut has_proxy = || parts.next().is_some_and(|word| word.eq_ignore_ascii_case("proxy"));
        let (accepts_proxy, sends_proxy) = (has_proxy(), has_proxy());
        let service = Self { namespace, name, port, accepts_proxy, sends_proxy };
        [namespace, name, port].into_iter().all(is_good).then_some(service)
    }

    /// The name of the service in the cluster's DNS. The dot at the end keeps it out of the search list.
    fn pool(&self, pos: SourcePos, name: String) -> DraftPool {
        let host = format!("{}.{}.svc.cluster.local.", self.name, self.namespace);
        let url = if self.port.parse::<u16>().is_ok() {
            format!("dns+a://{host}:{}", self.port)
        } else {
            format!("dns+srv://_{}._tcp.{host}", self.port)
        };
        let mut pool = DraftPool {
            pos,
            origin: format!("service {}/{}", self.namespace, self.name),
            name,
            names: vec![url],
            ..DraftPool::default()
        };
        if self.sends_proxy {
            pool.settings.set("proxy_protocol", "v1");
        }
        pool
    }
}

pub(crate) fn import(
    config: &mut DraftConfig<'_>,
    file: u32,
    text: &str,
) -> Result<(), ImportError> {
    let entries = yaml::read(text);
    let outer = entries.iter().filter_map(|entry| {
        let outer = entry.path.strip_suffix(&["metadata".to_owned(), "name".to_owned()])?;
        Some((outer, entry.value.as_str()))
    });
    let names: HashMap<_, _> = outer.collect();
    let mut is_empty = true;
    for entry in &entries {
        let Some((port, parents)) = entry.path.split_last() else {
            continue;
        };
        let (Ok(port), Some(service)) = (port.parse::<u16>(), Service::read(&entry.value)) else {
            continue;
        };
        is_empty = false;
        let pos = SourcePos { file, line: entry.line };
        if is_udp(parents, &names) {
            config.explain(pos, &port.to_string(), "UDP is not supported");
        } else {
            add_service(config, pos, port, &service);
        }
    }
    if is_empty {
        return Err(ImportError::UnknownFormat(config.sources.name(file).to_owned()));
    }
    Ok(())
}

/// Whether the parent keys of an entry, or the name of its `ConfigMap`, indicate UDP.
fn is_udp(parents: &[String], names: &HashMap<&[String], &str>) -> bool {
    let (table, outer) =
        parents.split_last().map_or(("", parents), |(last, outer)| (&**last, outer));
    table == "udp" || names.get(outer).is_some_and(|name| name.contains("udp"))
}

fn add_service(config: &mut DraftConfig<'_>, pos: SourcePos, port: u16, service: &Service<'_>) {
    let text = "the names in discover have to be those of headless Services, or tidegate sees one broker: ingress-nginx looks up the pods by itself (docs/kubernetes.md)";
    config.notes.todo(pos, service.name, text);
    let source = format!("{}/{}", service.namespace, service.name);
    let name = if config.has_pool_of(&source) {
        format!("{}-{}", service.name, service.port)
    } else {
        service.name.to_owned()
    };
    let mut listener = DraftListener {
        pos,
        origin: format!("port {port}"),
        bind: format!("0.0.0.0:{port}"),
        pool: config.add_pool(&source, service.pool(pos, name)),
        ..DraftListener::default()
    };
    protocol::set(&mut listener, &port.to_string(), &ProtocolHints::default(), config);
    listener.name = protocol::listener_name(listener.protocol, &listener.bind, false);
    if service.accepts_proxy {
        listener.accept_proxy("PROXY");
    }
    config.add_listener(listener);
}
