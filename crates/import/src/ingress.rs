//! The TCP services of ingress-nginx: a `ConfigMap` with a port and `NAMESPACE/SERVICE:PORT` in
//! each line, or the same in the values of its Helm chart. Also finds a haproxy.cfg in a
//! `ConfigMap`.

use crate::format::{self, SourceFormat};
use crate::model::{DraftConfig, DraftListener, DraftPool};
use crate::note::SourcePos;
use crate::ports::UnconvertedPort;
use crate::protocol;
use crate::sources::ImportError;
use crate::yaml::{self, YamlContent, YamlNode};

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
        let mut has_proxy = || match parts.next().unwrap_or_default() {
            "" => Some(false),
            word => word.eq_ignore_ascii_case("proxy").then_some(true),
        };
        let (accepts_proxy, sends_proxy) = (has_proxy()?, has_proxy()?);
        let service = Self { namespace, name, port, accepts_proxy, sends_proxy };
        ([namespace, name, port].into_iter().all(is_good) && parts.next().is_none())
            .then_some(service)
    }

    /// The name of the service in the cluster's DNS. The dot at the end keeps it out of the search
    /// list.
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

/// Converts the TCP services of a file. Returns the configurations of HAProxy in it, each at its
/// own line numbers.
pub(crate) fn import(
    config: &mut DraftConfig<'_>,
    file: u32,
    text: &str,
) -> Result<Vec<String>, ImportError> {
    let mut search =
        Search { config, file, has_services: false, haproxy: Vec::new(), is_nested: false };
    search.text(text)?;
    if !search.has_services && search.haproxy.is_empty() {
        return Err(ImportError::UnknownFormat(search.config.sources.name(file).to_owned()));
    }
    Ok(search.haproxy)
}

struct Search<'a, 'f> {
    config: &'a mut DraftConfig<'f>,
    file: u32,
    has_services: bool,
    haproxy: Vec<String>,
    /// Within `valuesContent`.
    is_nested: bool,
}

impl Search<'_, '_> {
    /// The text of a node after as many empty lines as precede it in its file.
    fn at_its_line(&self, node: &YamlNode) -> Result<String, ImportError> {
        let text = "\n".repeat(node.line.saturating_sub(1) as usize) + node.text();
        self.config.sources.count_bytes(self.file, text.len())?;
        Ok(text)
    }

    fn pos(&self, node: &YamlNode) -> SourcePos {
        SourcePos { file: self.file, line: node.line }
    }

    fn text(&mut self, text: &str) -> Result<(), ImportError> {
        let documents = yaml::read(text).map_err(|error| {
            let line = text.lines().nth(error.line.saturating_sub(1) as usize).unwrap_or_default();
            let key = line.split(':').next().unwrap_or_default().trim_matches([' ', '"', '\'']);
            let port = key.parse::<u16>().map(|port| format!("{port}: ")).unwrap_or_default();
            let path = self.config.sources.name(self.file).to_owned();
            ImportError::Yaml {
                path,
                line: error.line,
                what: format!("{port}not YAML: {}", error.what),
            }
        })?;
        documents.iter().try_for_each(|document| self.node("", document, false))
    }

    /// `is_udp`: the name of the `ConfigMap` around it says so.
    fn node(&mut self, key: &str, node: &YamlNode, is_udp: bool) -> Result<(), ImportError> {
        if key == "loadBalancerSourceRanges" {
            let text =
                "the cloud's balancer enforces it; give the Service of tidegate the same ranges";
            self.config.notes.todo(self.pos(node), key, text);
            return Ok(());
        }
        match &node.content {
            YamlContent::List(items) => {
                items.iter().try_for_each(|item| self.node(key, item, is_udp))
            }
            // The Helm values in a HelmChartConfig of RKE2 and K3s.
            YamlContent::Text(_) if key == "valuesContent" && !self.is_nested => {
                self.is_nested = true;
                self.text(&self.at_its_line(node)?)?;
                self.is_nested = false;
                Ok(())
            }
            YamlContent::Text(text) => {
                if text.trim().contains('\n')
                    && format::detect("", text) == Ok(SourceFormat::HaProxy)
                {
                    self.haproxy.push(self.at_its_line(node)?);
                } else if ["tcp", "udp"].contains(&key) && !["", "~", "null"].contains(&&**text) {
                    self.config.notes.todo(
                        self.pos(node),
                        key,
                        "not a table of ports; not converted",
                    );
                } else {
                    self.config.left_out.count(self.pos(node), key);
                }
                Ok(())
            }
            YamlContent::Map(_) => self.map(key, node, is_udp),
        }
    }

    fn map(&mut self, key: &str, node: &YamlNode, is_udp: bool) -> Result<(), ImportError> {
        let entries = node.entries();
        let has_port = entries.iter().any(|(port, value)| {
            let is_service = ["", "data"].contains(&key) || Service::read(value.text()).is_some();
            port.text().parse::<u16>().is_ok() && is_service
        });
        if has_port || ["tcp", "udp"].contains(&key) {
            self.has_services |= has_port;
            for (port, value) in entries {
                self.service(port, value, is_udp || key == "udp");
            }
            return Ok(());
        }
        let name = node.get("metadata").and_then(|metadata| metadata.get("name"));
        let is_udp =
            name.map_or(is_udp, |name| name.text().contains("udp") && !name.text().contains("tcp"));
        let is_content = |key: &YamlNode| !["apiVersion", "kind", "metadata"].contains(&key.text());
        let mut entries = entries.into_iter().filter(|(key, _)| is_content(key));
        entries.try_for_each(|(key, value)| self.node(key.text(), value, is_udp))
    }

    /// Every entry of a table of ports becomes a listener or a comment.
    fn service(&mut self, key: &YamlNode, value: &YamlNode, is_udp: bool) {
        let pos = self.pos(key);
        match (key.text().parse::<u16>(), Service::read(value.text().trim())) {
            _ if is_udp => {
                let why = "UDP is not supported";
                self.config.explain(pos, key.text(), why);
                self.config.unconverted.push(UnconvertedPort::unsupported(pos, key.text(), why));
            }
            (Ok(port), Some(service)) => add_service(self.config, pos, port, &service),
            _ => {
                let text = format!(
                    "not converted: the entry in line {} is not PORT: NAMESPACE/SERVICE:PORT",
                    pos.line
                );
                self.config.unconverted.push(UnconvertedPort::unsupported(pos, key.text(), &text));
                self.config.notes.todo(pos, key.text(), text);
            }
        }
    }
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
    protocol::set(&mut listener, &port.to_string(), None, config);
    listener.name = protocol::listener_name(listener.protocol, &listener.bind, false);
    if service.accepts_proxy {
        listener.accept_proxy("PROXY");
    }
    config.add_listener(listener);
}
