//! Parameters of `bind` and `server` lines: some have a value, and the others stand alone.

/// Parameters in their order; a value is empty if there is none.
#[derive(Clone, Debug, Default)]
pub(super) struct Parameters(Vec<(String, String)>);

impl Parameters {
    /// Adds those of a line. Of two with the same name, the last one wins.
    pub(super) fn read(&mut self, words: &[String]) {
        let mut words = words.iter().map(String::as_str);
        while let Some(name) = words.next() {
            let value = match name {
                // Parameters of both kinds of lines with a value, in HAProxy 2.0 to 3.2. The number after `accept-netscaler-cip` matches
                // none.
                "addr" | "agent-addr" | "agent-inter" | "agent-port" | "agent-send" | "alpn"
                | "backlog" | "ca-file" | "ca-ignore-err" | "ca-sign-file" | "ca-sign-pass"
                | "ca-verify-file" | "cc" | "check-alpn" | "check-proto" | "check-reuse-pool"
                | "check-sni" | "ciphers" | "ciphersuites" | "client-sigalgs" | "cookie"
                | "crl-file" | "crt" | "crt-ignore-err" | "crt-list" | "curves" | "default-crt"
                | "downinter" | "ecdhe" | "error-limit" | "expose-fd" | "fall" | "fastinter"
                | "gid" | "group" | "guid" | "guid-prefix" | "hash-key" | "id" | "idle-ping"
                | "init-addr" | "init-state" | "inter" | "interface" | "label" | "level"
                | "log-bufsize" | "log-proto" | "max-reuse" | "maxconn" | "maxqueue"
                | "minconn" | "mode" | "mss" | "name" | "namespace" | "nbconn" | "nice" | "npn"
                | "observe" | "ocsp-update" | "on-error" | "on-marked-down" | "on-marked-up"
                | "pool-low-conn" | "pool-max-conn" | "pool-purge-delay" | "port" | "proto"
                | "proxy-v2-options" | "quic-cc-algo" | "quic-socket" | "redir" | "resolve-net"
                | "resolve-opts" | "resolve-prefer" | "resolvers" | "rise" | "severity-output"
                | "shard" | "shards" | "sigalgs" | "slowstart" | "sni" | "socks4" | "source"
                | "ssl-max-ver" | "ssl-min-ver" | "tcp-ut" | "thread" | "tls-ticket-keys"
                | "track" | "uid" | "user" | "usesrc" | "verify" | "verifyhost" | "weight"
                | "ws" => words.next().unwrap_or_default(),
                _ => "",
            };
            self.0.push((name.to_owned(), value.to_owned()));
        }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().rfind(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }

    pub(super) fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}
