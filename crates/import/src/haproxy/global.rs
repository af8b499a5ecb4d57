//! The sections `global` and `resolvers`.

use super::section::{HaproxyLine, HaproxySection};
use crate::model::DraftConfig;
use crate::sources::join;
use std::collections::HashMap;

/// Defaults of `bind` and `server` lines from `global`, by keyword.
#[derive(Default)]
pub(super) struct Global<'s>(HashMap<&'s str, &'s HaproxyLine>);

impl<'s> Global<'s> {
    pub(super) fn get(&self, keyword: &str) -> Option<&'s HaproxyLine> {
        self.0.get(keyword).copied()
    }

    pub(super) fn value(&self, keyword: &str) -> &'s str {
        self.get(keyword).map_or("", |line| line.word(1))
    }

    /// Path of a certificate.
    pub(super) fn certificate(&self, path: &str) -> String {
        join(self.value("crt-base"), path)
    }

    /// Path of a file with CAs or revoked certificates.
    pub(super) fn authority(&self, path: &str) -> String {
        join(self.value("ca-base"), path)
    }

    pub(super) fn read(&mut self, section: &'s HaproxySection, config: &mut DraftConfig<'_>) {
        for line in &section.lines {
            let keyword = line.word(0);
            let number = line.word(1).parse::<u64>().ok().filter(|number| *number > 0);
            match (keyword, number) {
                (
                    "crt-base"
                    | "ca-base"
                    | "ssl-default-bind-options"
                    | "ssl-default-bind-ciphers"
                    | "ssl-default-bind-ciphersuites"
                    | "ssl-default-bind-curves"
                    | "ssl-server-verify",
                    _,
                ) => {
                    self.0.insert(keyword, line);
                }
                ("maxconn", Some(most)) => config.global.set("limits.max_connections", most),
                ("nbthread", Some(threads)) => {
                    config.global.set("instance.workers", threads.min(1024));
                }
                ("lua-load" | "lua-load-per-thread", _) => {
                    let text = "there are no scripts; what it does is lost";
                    config.notes.todo(line.pos, keyword, text);
                }
                ("stats", _) => {
                    let text = "the statistics and commands are at admin.bind (docs/commands.md)";
                    config.notes.explain(line.pos, "stats", text);
                }
                _ => config.left_out.count(line.pos, keyword),
            }
        }
    }
}

/// `[dns]`, if a server uses this section.
pub(super) fn resolvers(section: &HaproxySection, config: &mut DraftConfig<'_>) {
    let mut servers = Vec::new();
    for line in &section.lines {
        match line.word(0) {
            "nameserver" => {
                let address = line.word(2);
                let address = address.rsplit_once('@').map_or(address, |(_, address)| address);
                servers.push(address.to_owned());
            }
            keyword => config.left_out.count(line.pos, keyword),
        }
    }
    if !servers.is_empty() {
        config.global.set("dns.servers", servers);
    }
}
