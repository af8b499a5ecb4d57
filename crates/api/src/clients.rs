//! Live connections in the API: query syntax and response format.

use super::busiest::{self, BusiestView};
use super::client_query::{
    ClientQuery, ClientSort, ID_BYTES, LIMIT_MAX, NAME_BYTES, SORTS, beginning,
};
use super::lenient::Lenient;
use super::member_reply::ClientsReply;
use super::members::{AnsweredView, MemberResponse, QueryScope};
use super::name_bans::BannedNameView;
use super::url::{encoded, parse_query};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::borrow::Cow;
use std::cmp::Reverse;
use std::net::{IpAddr, SocketAddr};
use tidegate_runtime::units::parse_duration;
use tidegate_tier::ends::AnswerPlaces;
use tidegate_tier::sort::SharedSort as _;

/// The valid query keys, for error messages.
pub const QUERY: &str = "?tier&endpoint=&address=&user=&cn=&listener=&pool=&idle_over=&sort=bytes|age|rate|connects&limit=&cursor=";

/// The path that finds a client on the whole tier. `is_id`: `selector` is a client id, even if it
/// looks like an address.
pub fn client_path(selector: &str, is_id: bool) -> String {
    let selector = encoded(beginning(selector, ID_BYTES));
    let id = if is_id { "&id" } else { "" };
    format!("/api/v1/clients/{selector}?tier{id}")
}

/// Parses a query; the error is the part that is not understood.
pub fn parse(query: &str) -> Result<(QueryScope, ClientQuery), &str> {
    let mut found = ClientQuery::default();
    let mut scope = QueryScope::default();
    parse_query(query, |key, value| {
        match (key, value.as_deref()) {
            (_, Some("")) => return None,
            ("tier", None) => scope.tier = true,
            ("id", None) => scope.is_id = true,
            ("endpoint", Some(addr)) => found.endpoint = Some(addr.parse().ok()?),
            ("address", Some(addr)) => found.address = Some(addr.parse().ok()?),
            ("user", Some(name)) => found.user = Some(beginning(name, NAME_BYTES).to_owned()),
            ("cn", Some(name)) => found.common_name = Some(beginning(name, NAME_BYTES).to_owned()),
            ("listener", Some(name)) => found.listener = Some(name.to_owned()),
            ("pool", Some(name)) => found.pool = Some(name.to_owned()),
            ("idle_over", Some(span)) => found.idle_over = Some(parse_duration(span)?),
            ("sort", Some(name)) => found.sort = SORTS.iter().find(|sort| sort.0 == name)?.1,
            ("limit", Some(limit)) => {
                found.limit = limit.parse().ok().filter(|n| (1..=LIMIT_MAX).contains(n))?;
            }
            ("cursor", Some(cursor)) => {
                let (worker, index) = cursor.split_once('.')?;
                found.cursor = (worker.parse().ok()?, index.parse().ok()?);
            }
            _ => return None,
        }
        Some(())
    })?;
    let without_filters =
        ClientQuery { sort: found.sort, limit: found.limit, ..ClientQuery::default() };
    if found.sort == ClientSort::Connects && found != without_filters {
        return Err("sort=connects with a filter of open connections");
    }
    Ok((scope, found))
}

/// Connections per second, at least 1.
pub(crate) fn rate_of(text: &str) -> Option<u32> {
    text.parse().ok().filter(|rate| *rate > 0)
}

/// Parses the query of a kick: `rate=N`, `id`. `None`: it is invalid.
pub fn parse_kick(query: &str) -> Option<(QueryScope, Option<u32>)> {
    let (mut scope, mut rate) = (QueryScope::default(), None);
    parse_query(query, |key, value| {
        match (key, value) {
            ("id", None) => scope.is_id = true,
            ("rate", Some(text)) => rate = Some(rate_of(&text)?),
            _ => return None,
        }
        Some(())
    })
    .ok()?;
    Some((scope, rate))
}

/// Parses a query that may only have a rate. The error is the part that is wrong.
pub fn parse_rate(query: &str) -> Result<Option<u32>, String> {
    let mut rate = None;
    parse_query(query, |key, value| {
        rate = Some(rate_of(&value.filter(|_| key == "rate")?)?);
        Some(())
    })?;
    Ok(rate)
}

/// `GET /api/v1/clients`
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClientsView {
    /// The matching connections.
    pub clients: Vec<ClientView>,
    /// Pass this cursor with the next request to continue; none at the end.
    pub cursor: Option<String>,
    /// The list was cut by the limit or the maximum size of a response.
    pub is_cut: bool,
    /// Sources refused in the last ten minutes, the latest first, for queries about an address.
    pub refused: Vec<RefusalView>,
    /// Who connected most often in the last ten minutes, for `sort=connects`.
    pub busiest: Vec<BusiestView>,
    /// How far back each instance remembers ended connections, for queries about one client.
    pub memory: Vec<MemoryView>,
    /// With `?tier`: the other members that were queried.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<AnsweredView>,
}

/// How far back an instance remembers ended connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct MemoryView {
    /// The instance.
    pub instance: String,
    /// Unix milliseconds.
    // 0.9.0 sends null for a member of 0.8.0. The next release can require a number.
    #[cfg_attr(test, schemars(with = "u64"))]
    pub since_ms: Option<u64>,
    /// A later time that applies to the clients and addresses with most ended connections, if they
    /// have lost some.
    pub frequent_since_ms: Option<u64>,
}

/// Maximum number of refused sources in a response.
pub const REFUSED_MAX: usize = 50;

/// An IPv4 address or an IPv6 /64 that was refused by a ban, a list, a limit or a pool's admission.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct RefusalView {
    /// The instance that refused it.
    pub instance: String,
    /// The last address refused; of IPv6, the last one of its /64.
    pub address: Lenient<IpAddr>,
    /// The listener that refused it last.
    pub listener: String,
    /// The latest reason, as in the access log.
    pub reason: Cow<'static, str>,
    /// Number of refusals.
    pub count: u32,
    /// Seconds since the first refusal.
    pub first_ago_s: u64,
    /// Seconds since the last refusal.
    pub last_ago_s: u64,
    /// The time of the last refusal, in Unix milliseconds.
    pub last_at_ms: Option<u64>,
    /// The ban that applies to it now.
    pub ban: Option<String>,
}

/// Serializes the view and drops entries from the end until it fits. `None`: it never does.
pub fn fitted(mut view: ClientsView, bytes_max: usize) -> Option<String> {
    loop {
        let text = serde_json::to_string(&view).ok()?;
        if text.len() <= bytes_max {
            return Some(text);
        }
        let fits = view.clients.len() * bytes_max / text.len();
        if !view.busiest.is_empty() {
            view.busiest.truncate(view.busiest.len() * 3 / 4);
        } else if view.clients.is_empty() {
            view.refused.pop()?;
        }
        view.clients.truncate(fits.min(view.clients.len().saturating_sub(1)));
        view.is_cut = true;
    }
}

/// One connection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ClientView {
    /// The instance that serves it.
    pub instance: String,
    /// Empty before its CONNECT, and when the broker assigns the client id.
    pub client_id: String,
    /// The client's source address.
    pub address: Lenient<SocketAddr>,
    /// The user name of its CONNECT.
    pub user: Option<String>,
    /// The common name of its certificate.
    pub common_name: Option<String>,
    /// The name of this client that is banned now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ban: Option<BannedNameView>,
    /// The serial number of its certificate, in hexadecimal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    /// The common name of a certificate that was refused. Anybody can claim any name that way.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unverified_common_name: Option<String>,
    /// The serial number of a certificate that was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unverified_serial: Option<String>,
    /// The server name (SNI) that it requested.
    pub server_name: Option<String>,
    /// "3.1", "3.1.1", "5.0"; none before its CONNECT, and for `tcp`.
    pub protocol: Option<Cow<'static, str>>,
    /// "kept" if the client's session outlives the connection, else "clean".
    pub session: Option<Cow<'static, str>>,
    /// The client's will: "none", "immediate" if the broker publishes it as soon as the connection
    /// is lost, else "delayed".
    pub will: Option<Cow<'static, str>>,
    /// "TLSv1.3", or none.
    pub tls: Option<Cow<'static, str>>,
    /// The listener that accepted it.
    pub listener: String,
    /// The pool the connection belongs to.
    pub pool: String,
    /// The rule of the listener that chose the pool.
    pub rule: Option<String>,
    /// The pool that the connection would belong to, and whose fallback serves it.
    pub instead_of: Option<String>,
    /// The broker that serves it or refused it.
    pub endpoint: Option<SocketAddr>,
    /// Why this broker: the policy's reason, the connections it had, and the mean of all brokers.
    pub why: Option<String>,
    /// Brokers that failed before, with the error.
    pub tried: Vec<String>,
    /// Return code of the CONNACK that refused it.
    pub connack: Option<u8>,
    /// Milliseconds from the client's CONNECT to the broker's CONNACK.
    pub join_ms: u32,
    /// The time of the accept, in Unix milliseconds.
    pub began_at_ms: Option<u64>,
    /// Seconds since accept, or until it ended.
    pub age_s: u64,
    /// Application bytes received from the client.
    pub from_client_bytes: u64,
    /// Application bytes sent to the client.
    pub to_client_bytes: u64,
    /// Bytes per second in both directions: in the last `rate_span_ms`, or else over its lifetime.
    pub bytes_per_s: u64,
    /// With `sort=rate`: the milliseconds until now over which `bytes_per_s` was measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate_span_ms: Option<u64>,
    /// Seconds since the client's last byte.
    pub quiet_s: u64,
    /// The time of that byte, in Unix milliseconds, to a quarter of a second. None if no byte of
    /// the client has reached a broker that accepted it.
    // 0.9.0 lacks this field. The next release can delete the mark.
    #[cfg_attr(test, schemars(extend("optional" = true)))]
    pub last_byte_at_ms: Option<u64>,
    /// Data waits for the client, and it has read none for 10 s or more. Only in the response for
    /// one client id, address or range.
    pub stalled: bool,
    /// Keep Alive of the client's CONNECT; 0 for none.
    pub keep_alive_s: u16,
    /// Another client that uses the same client id, so that the broker disconnects each in turn.
    pub rival: Option<String>,
    /// Set if the client's broker does not exchange messages with other brokers: which, and since
    /// when. Only in the response for one client id, address or range.
    pub split: Option<String>,
    /// How the connection ended; none while it is open.
    pub ended: Option<EndView>,
}

/// Maximum size of the clients in a response. Ten thousand usual ones fit. Client ids of control
/// characters, which JSON escapes with six bytes each, would take twice as much.
pub const CLIENTS_BYTES_MAX: usize = 8 * 1024 * 1024;

impl ClientView {
    /// Approximate size in a response. Strings that the client chose are counted as JSON escapes
    /// them; the rest is bounded.
    pub fn response_bytes(&self) -> usize {
        const REST: usize = 800;
        const END: usize = 50;
        const BAN: usize = 80;
        let escaped_len = |byte: u8| match byte {
            b'"' | b'\\' => 2,
            0..=0x1f => 6,
            _ => 1,
        };
        let client_texts = [
            &self.user,
            &self.common_name,
            &self.serial,
            &self.unverified_common_name,
            &self.unverified_serial,
            &self.server_name,
        ];
        let client_texts = client_texts.into_iter().flatten().chain([&self.client_id]);
        let client_texts = client_texts.chain(self.ban.iter().map(|ban| &ban.name));
        let rest = if self.ended.is_some() { REST + END } else { REST };
        let rest = if self.ban.is_some() { rest + BAN } else { rest };
        rest + client_texts.flat_map(|text| text.bytes()).map(escaped_len).sum::<usize>()
    }
}

/// How a connection ended.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(default)]
pub struct EndView {
    /// Seconds until the client's broker publishes its will, unless it comes back before; none if
    /// no will is held.
    pub will_in_s: Option<u64>,
    /// The close reason of the access log.
    pub reason: Cow<'static, str>,
    /// The underlying error.
    pub error: Option<String>,
    /// Seconds since then.
    pub ago_s: u64,
    /// The time of the end, in Unix milliseconds.
    pub at_ms: Option<u64>,
}

/// Appends the clients of other members in the requested order, and lists which members replied.
pub fn merge(mut own: Value, others: &[MemberResponse], query: &ClientQuery) -> Value {
    busiest::merge(&mut own, others, query.limit);
    let mut members = Vec::new();
    let mut has_more = own["cursor"].is_string() || own["is_cut"] == true;
    for other in others {
        // A member's reply only counts as cut if it has fewer clients than requested. Otherwise
        // querying that member directly would return no more.
        let (reply, status) = other
            .read_listed(|reply: &ClientsReply| reply.is_cut && reply.clients.len() < query.limit);
        let ClientsReply { clients, refused, memory, cursor, is_cut, .. } =
            reply.unwrap_or_default();
        members.push(status);
        has_more |= cursor.is_some() || is_cut;
        for (key, list) in [("clients", clients), ("refused", refused), ("memory", memory)] {
            if let Some(all) = own[key].as_array_mut() {
                all.extend(list);
            }
        }
    }
    if let Some(refused) = own["refused"].as_array_mut() {
        refused.order_by_key(|refusal| refusal["last_ago_s"].as_u64());
    }
    if let Some(all) = own["clients"].as_array_mut() {
        let number = |client: &Value, key: &str| client[key].as_u64().unwrap_or(0);
        match query.sort {
            ClientSort::None | ClientSort::Connects => {
                all.order_by_key(|client| {
                    let ended = &client["ended"];
                    (ended["ago_s"].as_u64(), Reverse(ended["at_ms"].as_u64()))
                });
            }
            ClientSort::Bytes => all.order_by_key(|client| {
                Reverse(number(client, "from_client_bytes") + number(client, "to_client_bytes"))
            }),
            ClientSort::Age => all.order_by_key(|client| Reverse(number(client, "age_s"))),
            ClientSort::Rate => all.order_by_key(|client| Reverse(number(client, "bytes_per_s"))),
        }
        if all.len() > query.limit {
            has_more = true;
            drop_repeated_ends(all, query.limit);
        }
        all.truncate(query.limit);
    }
    // A cursor is valid on one instance only.
    own["cursor"] = Value::Null;
    own["is_cut"] = has_more.into();
    own["members"] = json!(members);
    own
}

/// Each instance has left room for the earlier ends of a client that fails again and again. The
/// failures at all instances together must not take that room, so their oldest go first.
fn drop_repeated_ends(clients: &mut Vec<Value>, limit: usize) {
    let mut places = AnswerPlaces::new(limit);
    let mut spare = Vec::new();
    for (index, client) in clients.iter().enumerate() {
        let Some(reason) = client["ended"]["reason"].as_str() else { continue };
        let names = ["client_id", "serial", "unverified_common_name"];
        let name = names.iter().find_map(|key| client[key].as_str().filter(|it| !it.is_empty()));
        if !places.take((name, reason)) {
            spare.push(index);
        }
    }
    let excess = clients.len().saturating_sub(limit);
    for index in spare.into_iter().rev().take(excess) {
        clients.remove(index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_query_with_any_invalid_part_is_rejected() {
        let (scope, query) =
            parse("tier&endpoint=10.0.0.1:1883&sort=rate&limit=5&idle_over=1h&cn=a%20b").unwrap();
        assert!(scope.tier);
        assert_eq!(query.common_name.as_deref(), Some("a b"));
        assert_eq!((query.sort, query.limit), (ClientSort::Rate, 5));
        assert_eq!(parse("cursor=1.77").unwrap().1.cursor, (1, 77));
        for bad in [
            "endpoint=10.0.0.1",
            "limit=0",
            "limit=10001",
            "sort=size",
            "user",
            "user=",
            "usr=a",
            "cursor=1",
            "idle_over=5",
        ] {
            assert_eq!(parse(bad), Err(bad), "{bad}");
        }
    }

    #[test]
    fn strings_of_a_client_are_counted_with_their_json_escapes() {
        let mut client = ClientView {
            client_id: String::new(),
            tls: Some("TLSv1.3".into()),
            endpoint: Some(([127, 0, 0, 1], 1883).into()),
            why: Some("least_connections: 12 connections there, 12.3 on average".into()),
            from_client_bytes: 1 << 40,
            to_client_bytes: 1 << 40,
            bytes_per_s: 1 << 20,
            instance: "lb-1".into(),
            address: SocketAddr::from(([10, 0, 0, 5], 40_000)).into(),
            protocol: Some("5.0".into()),
            session: Some("clean".into()),
            will: Some("none".into()),
            listener: "mqtt".into(),
            pool: "emqx".into(),
            connack: Some(135),
            keep_alive_s: 60,
            ended: Some(EndView {
                will_in_s: None,
                reason: "connect_refused".into(),
                error: None,
                ago_s: 1,
                at_ms: Some(1 << 41),
            }),
            began_at_ms: Some(1 << 41),
            ..ClientView::default()
        };
        let json_len = |client: &ClientView| serde_json::to_string_pretty(client).unwrap().len();
        let short = json_len(&client);
        assert!(client.response_bytes() >= short, "{short}");
        let counted = client.response_bytes();
        client.client_id = "\u{1}\"\\\u{e9}a\u{7f}".into();
        client.user = Some("\u{1f}".into());
        // `user` was null before.
        let more = json_len(&client) - short + "null".len() - "\"\"".len();
        assert_eq!(client.response_bytes() - counted, more);
    }

    #[test]
    fn responses_are_merged_and_unresponsive_members_are_named() {
        let client = |id: &str, bytes: u64| json!({ "client_id": id, "from_client_bytes": bytes, "to_client_bytes": 1 });
        let own = json!({ "clients": [client("a", 5)], "cursor": null });
        let others = [
            MemberResponse {
                member: "lb-2".into(),
                response: Some(json!({ "clients": [client("b", 9), client("c", 1)] })),
            },
            MemberResponse { member: "lb-3".into(), response: None },
        ];
        let query = ClientQuery { sort: ClientSort::Bytes, limit: 2, ..ClientQuery::default() };
        let all = merge(own, &others, &query);
        let ids: Vec<_> =
            all["clients"].as_array().unwrap().iter().map(|client| &client["client_id"]).collect();
        assert_eq!(ids, ["b", "a"]);
        assert_eq!(
            all["members"][1],
            json!({ "member": "lb-3", "answered": false, "is_cut": false })
        );
    }

    #[test]
    fn failed_attempts_at_many_instances_leave_room_for_the_end_of_the_last_good_connection() {
        let end = |reason: &str, ago_s: u64| json!({ "client_id": "a", "ended": { "reason": reason, "ago_s": ago_s } });
        let failures = json!({ "clients": [end("connect_refused", 1), end("connect_refused", 2)] });
        let member = |_| MemberResponse { member: "lb".into(), response: Some(failures.clone()) };
        let others: Vec<_> = (0..6).map(member).collect();
        let query = ClientQuery { limit: 10, ..ClientQuery::default() };
        let all = merge(json!({ "clients": [end("endpoint_closed", 60)] }), &others, &query);
        assert_eq!(all["clients"].as_array().unwrap().last(), Some(&end("endpoint_closed", 60)));
        assert_eq!(all["clients"].as_array().unwrap().len(), 10);
        assert_eq!(all["is_cut"], true);
    }

    #[test]
    fn the_clients_of_the_tier_are_in_the_requested_order_and_a_cut_is_reported() {
        let own = json!({ "clients": [{ "age_s": 1, "bytes_per_s": 9, "ended": { "ago_s": 1 } }] });
        let open = json!({ "age_s": 2, "bytes_per_s": 3, "to_client_bytes": 6 });
        for (text, cursor, first_age_s, is_cut) in [
            ("limit=2", None, 2, false),
            ("limit=2", Some("0.1"), 2, true),
            ("sort=age&limit=1", None, 2, true),
            ("sort=bytes", None, 2, false),
            ("sort=rate", None, 1, false),
        ] {
            let response = Some(json!({ "clients": [open], "cursor": cursor }));
            let others = [MemberResponse { member: "lb-2".into(), response }];
            let all = merge(own.clone(), &others, &parse(text).unwrap().1);
            assert_eq!(all["clients"][0]["age_s"], first_age_s, "{text}");
            assert_eq!(all["is_cut"], is_cut, "{text}");
        }
    }

    #[test]
    fn each_member_that_answers_is_listed_with_its_memory() {
        let reply = |member: &str, response| MemberResponse { member: member.into(), response };
        let others = [
            reply("lb-2", Some(json!({ "memory": [{ "instance": "lb-2", "since_ms": 7 }] }))),
            reply("lb-3", None),
        ];
        let query = QueryScope::default().search("meter-7", ClientQuery::default());
        let all = ClientsView::deserialize(merge(json!(ClientsView::default()), &others, &query));
        let memory = all.unwrap().memory;
        let found: Vec<_> = memory.iter().map(|one| (&*one.instance, one.since_ms)).collect();
        assert_eq!(found, [("lb-2", Some(7))]);
    }

    #[test]
    fn a_cut_of_a_member_cuts_the_list_and_names_the_member_only_below_the_limit() {
        for (text, is_named) in [("sort=age&limit=1", false), ("sort=age&limit=2", true)] {
            let response = Some(json!({ "clients": [{ "age_s": 2 }], "is_cut": true }));
            let others = [MemberResponse { member: "lb-2".into(), response }];
            let all = merge(json!({ "clients": [] }), &others, &parse(text).unwrap().1);
            assert_eq!(all["is_cut"], true, "{text}");
            assert_eq!(all["members"][0]["is_cut"], is_named, "{text}");
        }
    }
}
