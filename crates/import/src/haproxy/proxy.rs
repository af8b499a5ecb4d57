//! `frontend`, `backend` and `listen` sections with what they inherit, sorted by purpose.

use super::condition::{self, Acls};
use super::section::{HaproxyLine, HaproxySection, HaproxySections};
use crate::model::DraftConfig;
use crate::note::{Notes, SourcePos};
use crate::time;
use std::collections::HashMap;

/// Keywords that only matter to HAProxy, to HTTP, or to its log.
const NOT_NEEDED: [&str; 35] = [
    "log",
    "log-format",
    "log-format-sd",
    "log-steps",
    "log-tag",
    "error-log-format",
    "description",
    "id",
    "guid",
    "errorfile",
    "errorfiles",
    "errorloc",
    "errorloc302",
    "errorloc303",
    "email-alert",
    "capture",
    "unique-id-format",
    "unique-id-header",
    "compression",
    "bind-process",
    "http-reuse",
    "http-response",
    "http-after-response",
    "http-error",
    "cookie",
    "persist",
    "load-server-state-from-file",
    "server-state-file-name",
    "max-keep-alive-queue",
    "hash-type",
    "retries",
    "retry-on",
    "enabled",
    "fullconn",
    "hash-balance-factor",
];

/// A section that accepts clients, has servers, or both.
pub(super) struct Proxy<'s> {
    pub(super) section: &'s HaproxySection,
    /// Its lines by keyword: first the inherited ones, then its own.
    lines: HashMap<&'s str, Vec<&'s HaproxyLine>>,
    pub(super) acls: Acls,
    /// The option that chooses a health check.
    pub(super) check: Option<&'s HaproxyLine>,
    pub(super) notes: Notes,
}

impl<'s> Proxy<'s> {
    pub(super) fn read(
        section: &'s HaproxySection,
        all: &'s HaproxySections,
        config: &mut DraftConfig<'_>,
    ) -> Self {
        let (lines, acls, notes) = (HashMap::new(), Acls::new(), Notes::default());
        let mut proxy = Self { section, lines, acls, check: None, notes };
        for line in all.lines(section) {
            proxy.lines.entry(line.word(0)).or_default().push(line);
            proxy.line(line, config);
        }
        proxy
    }

    fn line(&mut self, line: &'s HaproxyLine, config: &mut DraftConfig<'_>) {
        match line.word(0) {
            // Other modules convert these.
            "mode" | "disabled" | "bind" | "tcp-request" | "http-request" | "redirect"
            | "use_backend" | "default_backend" | "server" | "server-template"
            | "default-server" | "balance" | "stick" | "stick-table" | "tcp-check"
            | "http-check" | "maxconn" | "backlog" | "source" | "monitor-uri" => {}
            "acl" => {
                let test = condition::test(line.from(2), config.sources.files());
                self.acls.entry(line.word(1).to_owned()).or_default().push(test);
            }
            "timeout" => self.check_timeout(line, config),
            "option" => self.option(line, config),
            "no" if line.word(1) == "option" => {
                self.check = self.check.filter(|check| check.word(1) != line.word(2));
            }
            "rate-limit" => {
                let text = "pools.NAME.admission limits new connections, over the whole tier (docs/storms-and-bans.md)";
                self.notes.todo(line.pos, "rate-limit", text);
            }
            keyword if NOT_NEEDED.contains(&keyword) || ["no", "stats"].contains(&keyword) => {
                config.left_out.count(line.pos, keyword);
            }
            keyword => self.notes.todo(line.pos, keyword, "has no counterpart"),
        }
    }

    fn check_timeout(&mut self, line: &HaproxyLine, config: &mut DraftConfig<'_>) {
        let name = line.word(1);
        if !["connect", "client", "server", "tunnel", "check"].contains(&name) {
            config.left_out.count(line.pos, &format!("timeout {name}"));
        } else if time::haproxy(line.word(2)).is_none() {
            self.notes.todo(line.pos, name, "the time cannot be read");
        }
    }

    fn option(&mut self, line: &'s HaproxyLine, config: &mut DraftConfig<'_>) {
        match line.word(1) {
            "tcp-check" | "httpchk" | "mysql-check" | "pgsql-check" | "redis-check" | "smtpchk"
            | "ldap-check" | "ssl-hello-chk" => self.check = Some(line),
            "transparent" => self.notes.todo(line.pos, "transparent", "has no counterpart"),
            name => config.left_out.count(line.pos, &format!("option {name}")),
        }
    }

    /// The lines with these keywords, in their order.
    pub(super) fn all(&self, keywords: &[&str]) -> impl Iterator<Item = &'s HaproxyLine> + use<'s> {
        let found = keywords.iter().filter_map(|keyword| self.lines.get(keyword));
        let mut found: Vec<_> = found.flatten().copied().collect();
        found.sort_by_key(|line| line.pos);
        found.into_iter()
    }

    /// The last line with this keyword, which overrides earlier ones.
    pub(super) fn get(&self, keyword: &str) -> Option<&'s HaproxyLine> {
        self.lines.get(keyword)?.last().copied()
    }

    /// Its first argument.
    pub(super) fn value(&self, keyword: &str) -> Option<&'s str> {
        self.get(keyword).map(|line| line.word(1))
    }

    pub(super) fn is_http(&self) -> bool {
        self.value("mode") == Some("http")
    }

    pub(super) fn is_disabled(&self) -> bool {
        self.get("disabled").is_some()
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = &'s HaproxyLine> + use<'s> {
        self.all(&["server", "server-template"])
    }

    /// `tcp-request`, `http-request` and `redirect`.
    pub(super) fn requests(&self) -> impl Iterator<Item = &'s HaproxyLine> + use<'s> {
        self.all(&["tcp-request", "http-request", "redirect"])
    }

    /// The backend for clients that match no `use_backend`.
    pub(super) fn default_backend(&self) -> Option<&'s str> {
        let own = || self.servers().next().map(|_| &*self.section.name);
        self.value("default_backend").or_else(own)
    }

    /// A time-out in milliseconds.
    pub(super) fn timeout(&self, name: &str) -> Option<(SourcePos, u64)> {
        let all = self.all(&["timeout"]).filter(|line| line.word(1) == name);
        all.filter_map(|line| Some((line.pos, time::haproxy(line.word(2))?))).last()
    }
}
