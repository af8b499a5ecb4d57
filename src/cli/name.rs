//! `tidegate name`: shows the tier's own name, and checks its delegation as a resolver would see
//! it.

use super::argument::ArgumentError;
use super::output::name_lines;
use super::print_line;
use super::remote::AdminArgs;
use anyhow::{Context as _, bail, ensure};
use clap::Args;
use hickory_proto::op::{Message, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;
use tidegate_api::name::NameView;
use tidegate_runtime::encoding::terminal_safe;
use tidegate_tier::name::answer::Standing;
use tidegate_wire::dns::absolute_name;

const DNS_PORT: u16 = 53;

/// For each query. A resolver may first try a name server that is down.
const TIMEOUT: Duration = Duration::from_secs(4);

/// Members learn of a change a moment apart. A name server whose addresses differ is queried once
/// more after this time.
const NEWS_TIME: Duration = Duration::from_secs(1);

/// Reads the name from the instance again.
type CurrentView<'a> = &'a dyn Fn() -> anyhow::Result<NameView>;

/// Whether to check the delegation.
#[derive(Debug, Args)]
pub(super) struct NameArgs {
    /// Query a resolver and each name server; fail if the name does not work, or if an instance
    /// has no name server
    #[arg(long, conflicts_with = "json")]
    check: bool,
    /// The resolver for --check, with or without a port [default: the first one in
    /// /etc/resolv.conf]
    #[arg(long, value_name = "ADDRESS", requires = "check", value_parser = server_of)]
    resolver: Option<SocketAddr>,
    #[command(flatten)]
    admin: AdminArgs,
}

fn server_of(text: &str) -> Result<SocketAddr, ArgumentError> {
    let parsed = text.parse().or_else(|_| text.parse().map(|ip| SocketAddr::new(ip, DNS_PORT)));
    parsed.map_err(|_| ArgumentError::Server)
}

pub(super) fn name(args: &NameArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let response = admin.client()?.name()?;
    let view = response.view()?;
    let zone = view.zone.as_deref().context("this instance has no [name_server]")?;
    admin.show(&response, |_| name_lines(zone, &view))?;
    if !args.check {
        return Ok(());
    }
    print_line("")?;
    let resolver = args.resolver.map_or_else(system_resolver, Ok)?;
    let current = || Ok(admin.client()?.name()?.view()?);
    let failed = check(&view, &current, &parse(zone)?, resolver)?;
    ensure!(failed == 0, "{} failed", super::counted(failed, "check"));
    Ok(())
}

fn system_resolver() -> anyhow::Result<SocketAddr> {
    let config = hickory_resolver::system_conf::read_system_conf().ok();
    let first = config.and_then(|(config, _)| Some(config.name_servers().first()?.ip));
    let first = first.context("/etc/resolv.conf names no resolver; write --resolver ADDRESS")?;
    Ok(SocketAddr::new(first, DNS_PORT))
}

fn parse(name: &str) -> anyhow::Result<Name> {
    absolute_name(name).context("the response has an invalid name")
}

/// Prints a line for each check, and returns how many have failed.
fn check(
    view: &NameView,
    current: CurrentView<'_>,
    zone: &Name,
    resolver: SocketAddr,
) -> anyhow::Result<u64> {
    let mut failed = 0;
    let mut report = |what: String, result: anyhow::Result<()>| {
        failed += u64::from(result.is_err());
        let line = result
            .map_or_else(|error| format!("FAILED: {what}: {error:#}"), |()| format!("ok: {what}"));
        print_line(&terminal_safe(&line))
    };
    report("all instances can be listed".to_owned(), check_members(view))?;
    let servers: BTreeSet<_> =
        view.name_servers.iter().map(|name| parse(name)).collect::<Result<_, _>>()?;
    for server in &servers {
        let addresses = addresses(by_udp, resolver, server);
        for address in addresses.iter().flatten() {
            for (transport, exchange) in TRANSPORTS {
                let reply =
                    query(exchange, SocketAddr::new(*address, DNS_PORT), zone, RecordType::NS);
                let result = reply.and_then(|reply| {
                    ensure!(reply.metadata.authoritative, "the reply is not authoritative");
                    has_servers(&reply, &servers)
                });
                report(format!("{server} answers at {address} by {transport}"), result)?;
            }
            let result = check_answer(SocketAddr::new(*address, DNS_PORT), zone, view, current);
            report(format!("{server} has the tier's addresses at {address}"), result)?;
        }
        if let Err(error) = addresses {
            report(format!("{server} has an address"), Err(error))?;
        }
    }
    let delegation = query(by_udp, resolver, zone, RecordType::NS);
    let delegation = delegation.and_then(|reply| has_servers(&reply, &servers));
    report(format!("resolver {resolver} finds the name servers"), delegation)?;
    let result =
        addresses(by_udp, resolver, zone).and_then(|found| belong_to_members(&found, view));
    report(format!("resolver {resolver} finds the tier's addresses"), result)?;
    Ok(failed)
}

/// A name server that does not know all members hides them from the resolvers that query it. By
/// TCP, a reply has room for all.
fn check_answer(
    server: SocketAddr,
    zone: &Name,
    view: &NameView,
    current: CurrentView<'_>,
) -> anyhow::Result<()> {
    if has_answer(&addresses(by_tcp, server, zone)?, view).is_ok() {
        return Ok(());
    }
    #[expect(clippy::disallowed_methods, reason = "a command without a runtime")]
    std::thread::sleep(NEWS_TIME);
    has_answer(&addresses(by_tcp, server, zone)?, &current()?)
}

fn has_answer(found: &[IpAddr], view: &NameView) -> anyhow::Result<()> {
    let missing = view.answer.iter().filter(|address| !found.contains(address));
    let missing: Vec<_> = missing.map(IpAddr::to_string).collect();
    ensure!(
        missing.is_empty(),
        "it leaves out {}; see `tidegate name` on that instance",
        missing.join(" ")
    );
    belong_to_members(found, view)
}

fn belong_to_members(found: &[IpAddr], view: &NameView) -> anyhow::Result<()> {
    for address in found {
        let is_known = view.members.iter().any(|entry| entry.address == Some(*address));
        ensure!(is_known, "{address} belongs to no instance");
    }
    Ok(())
}

fn check_members(view: &NameView) -> anyhow::Result<()> {
    let lasting =
        [Standing::NoNameServer, Standing::OtherZone, Standing::Unreachable, Standing::Lost]
            .map(Standing::label);
    let unfit = view.members.iter().filter(|entry| lasting.contains(&entry.state.as_str()));
    let unfit: Vec<_> = unfit
        .map(|entry| format!("{}: {}", entry.member, entry.why.as_deref().unwrap_or_default()))
        .collect();
    ensure!(unfit.is_empty(), unfit.join("; "));
    let mut owners = BTreeMap::new();
    for entry in &view.members {
        if let Some(address) = entry.address
            && let Some(other) = owners.insert(address, &entry.member)
        {
            bail!("{other} and {} both have {address} in name_server.addresses", entry.member);
        }
    }
    Ok(())
}

fn has_servers(reply: &Message, expected: &BTreeSet<Name>) -> anyhow::Result<()> {
    let server =
        |data: &RData| if let RData::NS(server) = data { Some(server.0.clone()) } else { None };
    let found: BTreeSet<_> =
        reply.answers.iter().filter_map(|record| server(&record.data)).collect();
    ensure!(!found.is_empty(), "there are no NS records");
    let names: Vec<_> = found.iter().map(Name::to_ascii).collect();
    ensure!(found == *expected, "the NS records differ: {}", names.join(" "));
    Ok(())
}

/// The addresses of a name at one server, of both families; never empty.
fn addresses(exchange: Exchange, server: SocketAddr, name: &Name) -> anyhow::Result<Vec<IpAddr>> {
    let replies = [RecordType::A, RecordType::AAAA].map(|kind| query(exchange, server, name, kind));
    let records = replies.iter().flatten().flat_map(|reply| &reply.answers);
    let found: Vec<_> = records.filter_map(|record| record.data.ip_addr()).collect();
    // dnsmasq refuses a query for the family that a local name does not have.
    if found.is_empty() {
        replies.into_iter().try_for_each(|reply| reply.map(drop))?;
        bail!("there are no A or AAAA records");
    }
    Ok(found)
}

/// Sends the bytes of a query, and returns those of the reply.
type Exchange = fn(SocketAddr, &[u8]) -> std::io::Result<Vec<u8>>;

const TRANSPORTS: [(&str, Exchange); 2] = [("UDP", by_udp), ("TCP", by_tcp)];

fn query(
    exchange: Exchange,
    server: SocketAddr,
    name: &Name,
    kind: RecordType,
) -> anyhow::Result<Message> {
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Query::query(name.clone(), kind));
    let reply = exchange(server, &query.to_vec()?).map_err(|error| match error.kind() {
        std::io::ErrorKind::WouldBlock => std::io::ErrorKind::TimedOut.into(),
        _ => error,
    });
    let reply = Message::from_vec(&reply.context("no reply")?).context("the reply is malformed")?;
    ensure!(reply.metadata.id == query.metadata.id, "the reply is for another query");
    let code = reply.metadata.response_code;
    ensure!(code == ResponseCode::NoError, "the reply is \"{code}\"");
    Ok(reply)
}

fn by_udp(server: SocketAddr, query: &[u8]) -> std::io::Result<Vec<u8>> {
    let any: IpAddr =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.connect(server)?;
    socket.send(query)?;
    // The most that a query without EDNS allows.
    let mut reply = vec![0; 512];
    let length = socket.recv(&mut reply)?;
    reply.truncate(length);
    Ok(reply)
}

fn by_tcp(server: SocketAddr, query: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect_timeout(&server, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut length = u16::try_from(query.len()).map_err(std::io::Error::other)?.to_be_bytes();
    stream.write_all(&[&length, query].concat())?;
    stream.read_exact(&mut length)?;
    let mut reply = vec![0; u16::from_be_bytes(length).into()];
    stream.read_exact(&mut reply)?;
    Ok(reply)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_server_that_hides_a_member_or_lists_a_stranger_fails_the_check() {
        let view = serde_json::json!({ "answer": ["192.0.2.1", "192.0.2.2"], "members": [
            { "address": "192.0.2.1" }, { "address": "192.0.2.2" }, { "address": "192.0.2.3" },
        ] });
        let view: NameView = serde_json::from_value(view).unwrap();
        let check = |lasts: &[u8]| {
            let found: Vec<_> = lasts.iter().map(|last| [192, 0, 2, *last].into()).collect();
            has_answer(&found, &view).map_err(|error| error.to_string())
        };
        assert_eq!(check(&[2, 1]), Ok(()));
        assert_eq!(check(&[1, 2, 3]), Ok(()));
        assert!(check(&[1]).unwrap_err().contains("leaves out 192.0.2.2"));
        assert!(check(&[1, 2, 9]).unwrap_err().contains("192.0.2.9 belongs to no instance"));
    }

    #[test]
    fn a_lost_member_and_a_shared_address_fail_the_check() {
        let check = |address: &str, state: &str| {
            let members = serde_json::json!({ "members": [
                { "member": "lb-1", "address": "192.0.2.1", "state": "ready" },
                { "member": "lb-2", "address": address, "state": state },
            ] });
            check_members(&serde_json::from_value(members).unwrap()).map_err(|e| e.to_string())
        };
        for passing in ["fuller", "levelling", "not_ready", "leaving"] {
            assert_eq!(check("192.0.2.2", passing), Ok(()));
        }
        for lasting in ["lost", "unreachable", "other_zone", "no_name_server"] {
            assert!(check("192.0.2.2", lasting).unwrap_err().contains("lb-2"));
        }
        assert!(check("192.0.2.1", "ready").unwrap_err().contains("both have 192.0.2.1"));
    }
}
