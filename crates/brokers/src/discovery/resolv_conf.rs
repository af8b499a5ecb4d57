//! What tidegate takes from resolv.conf(5). Invalid lines and words are skipped with a warning.
//!
//! Ignored on purpose: `timeout`, `attempts`, `rotate` and EDNS options, which tidegate sets
//! itself.

use hickory_resolver::proto::rr::Name;
use resolv_conf::{Config, ParseError, ScopedIp};
use std::net::IpAddr;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct ResolvConf {
    /// `nameserver`, each with its zone: `eth0` in `fe80::1%eth0` (RFC 4007 §11).
    pub(super) servers: Vec<(IpAddr, Option<String>)>,
    /// The last `search` or `domain`; without either, the domain of the host name.
    pub(super) search: Vec<String>,
    /// `options ndots:N`
    pub(super) ndots: usize,
    pub(super) warnings: Vec<String>,
}

impl ResolvConf {
    pub(super) fn parse(content: &[u8], host_name: &str) -> Self {
        // The library skips a whole line for an invalid byte in its comment.
        let text = String::from_utf8_lossy(content);
        // It would also let a `search` without a domain clear the list, whereas glibc skips that.
        let lines: Vec<_> =
            text.lines().map(|line| if is_empty_search(line) { "" } else { line }).collect();
        let mut zones = Vec::new();
        let lines: Vec<_> = lines.iter().map(|line| with_numbered_zone(line, &mut zones)).collect();
        let (conf, errors) = Config::parse_with_errors(lines.join("\n").as_bytes());
        let mut warnings: Vec<_> = errors.iter().filter_map(warning).collect();
        let mut search = Vec::new();
        // Some DHCP clients write "--" for "none".
        for domain in conf.get_last_search_or_domain().filter(|domain| *domain != "--") {
            // Relaxed, because the domains of home routers may contain underscores.
            match Name::from_str_relaxed(domain) {
                Ok(name) => search.push(name.to_ascii()),
                Err(error) => {
                    warnings.push(format!("search domain {domain:?} is no name: {error}"));
                }
            }
        }
        if search.is_empty()
            && let Some((_, domain)) = host_name.split_once('.')
        {
            search.extend(Name::from_str_relaxed(domain).map(|name| name.to_ascii()));
        }
        let servers = conf.nameservers.into_iter().map(|server| match server {
            ScopedIp::V4(address) => (address.into(), None),
            ScopedIp::V6(address, zone) => {
                let zone = zone.and_then(|index| zones.get(index.parse::<usize>().ok()?));
                (address.into(), zone.map(|zone| (*zone).to_owned()))
            }
        });
        Self { servers: servers.collect(), search, ndots: conf.ndots as usize, warnings }
    }
}

fn is_empty_search(line: &str) -> bool {
    line.split(['#', ';']).next().map(str::trim) == Some("search")
}

/// Moves the zone of a `nameserver` line into `zones`, and writes its index instead. The library
/// takes only letters and digits there, which excludes interfaces such as `eth0.100` and `br-lan`.
fn with_numbered_zone<'a>(line: &'a str, zones: &mut Vec<&'a str>) -> String {
    let mut words = line.split(['#', ';']).next().unwrap_or_default().split_whitespace();
    match (words.next(), words.next().and_then(|server| server.split_once('%'))) {
        (Some("nameserver"), Some((address, zone))) if !zone.is_empty() => {
            zones.push(zone);
            format!("nameserver {address}%{}", zones.len() - 1)
        }
        _ => line.to_owned(),
    }
}

/// `None` for keywords and options that only other resolvers know. The library counts lines from 0.
fn warning(error: &ParseError) -> Option<String> {
    match error {
        ParseError::InvalidIp(line, _) => Some(format!("line {} has no IP address", line + 1)),
        ParseError::InvalidOptionValue(line) => Some(format!("line {} has no number", line + 1)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(content: &[u8]) -> ResolvConf {
        ResolvConf::parse(content, "lb-1.plant.test")
    }

    #[test]
    fn each_keyword_is_read_as_resolv_conf_5_has_it() {
        let conf = parse(
            b"; dhcp\n# nameserver 10.9.9.9\nnameserver 10.0.0.1\n  nameserver\tfd00::1 # second\r\n\
              domain one.test\nsearch two.test three_3.test -- # all\noptions rotate ndots:5 timeout:9",
        );
        let server = |text: &str| (text.parse().unwrap(), None);
        assert_eq!(conf.servers, [server("10.0.0.1"), server("fd00::1")]);
        assert_eq!(conf.search, ["two.test", "three_3.test"]);
        assert_eq!((conf.ndots, conf.warnings), (5, vec![]));
        assert_eq!(
            parse(b"search a.test b.test\ndomain c.test d.test").search,
            ["c.test"],
            "the last one counts"
        );
    }

    #[test]
    fn a_search_without_a_domain_keeps_the_earlier_list() {
        for end in ["", "\n", " \r\n", " # old.test", "\t;"] {
            let conf = parse(format!("search a.test b.test\nsearch{end}").as_bytes());
            assert_eq!(conf.search, ["a.test", "b.test"], "{end:?}");
        }
        assert_eq!(parse(b"search\nnameserver dns.test").warnings, ["line 2 has no IP address"]);
    }

    #[test]
    fn an_empty_file_has_the_domain_of_the_host_and_no_server() {
        let conf = parse(b"");
        assert_eq!((conf.servers.len(), conf.ndots), (0, 1));
        assert_eq!(conf.search, ["plant.test"]);
        assert_eq!(ResolvConf::parse(b"", "lb-1").search, Vec::<String>::new(), "it has none");
    }

    #[test]
    fn an_invalid_entry_is_skipped_with_a_warning() {
        let long = "x".repeat(64);
        for (line, names) in [
            (format!("search {long}.test good.test"), long.as_str()),
            ("search a..test good.test".to_owned(), "a..test"),
            ("search good.test\nnameserver dns.test".to_owned(), "line 2 has no IP address"),
            ("search good.test\noptions ndots:x".to_owned(), "line 2 has no number"),
        ] {
            let conf = parse(format!("{line}\nnameserver 10.0.0.1\n").as_bytes());
            assert_eq!(conf.search, ["good.test"], "{line}");
            assert_eq!(conf.servers.len(), 1, "{line}");
            assert!(conf.warnings[0].contains(names), "{:?}", conf.warnings);
            assert_eq!(conf.warnings.len(), 1);
        }
    }

    #[test]
    fn invalid_utf_8_only_affects_its_own_word() {
        let conf = parse(b"# B\xfcro\nsearch b\xfcro.test good.test\nnameserver 10.0.0.1 ; \xff\n");
        assert_eq!(conf.search, ["good.test"]);
        assert_eq!(conf.servers.len(), 1);
        assert_eq!(conf.warnings.len(), 1, "{:?}", conf.warnings);
    }

    #[test]
    fn a_link_local_server_keeps_its_zone() {
        let conf = parse(b"nameserver fe80::1%eth0\nnameserver fe80::1%2");
        let address = "fe80::1".parse().unwrap();
        let expected = [(address, Some("eth0".to_owned())), (address, Some("2".to_owned()))];
        assert_eq!(conf.servers, expected);
    }

    #[test]
    fn a_zone_may_be_any_name_of_an_interface() {
        for zone in ["eth0.100", "br-lan", "wg_0", "enp3s0f1.20"] {
            let text = format!(
                "nameserver dns%eth9\nnameserver fd00::1 # 100%\n\tnameserver fe80::53%{zone}; dhcp"
            );
            let conf = parse(text.as_bytes());
            let link_local = ("fe80::53".parse().unwrap(), Some(zone.to_owned()));
            assert_eq!(conf.servers, [("fd00::1".parse().unwrap(), None), link_local]);
            assert_eq!(conf.warnings, ["line 1 has no IP address"]);
        }
    }
}
