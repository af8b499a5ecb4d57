//! Generates docs/api.schema.json from the views. Only tests compile this, so the binary does not
//! depend on `schemars`.

use super::acme::AcmeView;
use super::bans::{BannedView, BansView};
use super::clients::ClientsView;
use super::closing::ClosingView;
use super::events::EventsView;
use super::history::HistoryView;
use super::lenient::Lenient;
use super::listeners::ListenersView;
use super::name::{InstanceLevelView, NameView};
use super::name_bans::NameBanResultView;
use super::orders::{KickView, LogView, OrderView};
use super::problems::{ProblemSection, ProblemsView, Severity};
use super::views::{
    DrainsView, ErrorView, MembersView, PoolView, PoolsView, ReadinessView, ReloadView, StatusView,
};
use schemars::generate::SchemaSettings;
use schemars::transform::{RecursiveTransform, Transform as _};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};
use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};
use tidegate_tier::endpoint::EndpointId;
use tidegate_tier::health::snapshot::EndpointState;
use tidegate_tier::members::view::MemberState;

/// The response of each route.
fn paths(generator: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
    vec![
        ("GET /readyz", generator.subschema_for::<ReadinessView>()),
        ("GET /api/v1/status", generator.subschema_for::<StatusView>()),
        ("GET /api/v1/pools", generator.subschema_for::<PoolsView>()),
        ("GET /api/v1/pools/NAME", generator.subschema_for::<PoolView>()),
        ("GET /api/v1/name", generator.subschema_for::<NameView>()),
        ("POST /api/v1/members/level", generator.subschema_for::<InstanceLevelView>()),
        ("POST /api/v1/old-processes/retire", generator.subschema_for::<KickView>()),
        ("GET /api/v1/members", generator.subschema_for::<MembersView>()),
        ("GET /api/v1/acme", generator.subschema_for::<AcmeView>()),
        ("POST /api/v1/acme/renew", generator.subschema_for::<AcmeView>()),
        ("GET /api/v1/listeners", generator.subschema_for::<ListenersView>()),
        ("GET /api/v1/config", generator.subschema_for::<ConfigView>()),
        ("GET /api/v1/problems", generator.subschema_for::<ProblemsView>()),
        ("GET /api/v1/history", generator.subschema_for::<HistoryView>()),
        ("GET /api/v1/closing", generator.subschema_for::<ClosingView>()),
        ("GET /api/v1/drains", generator.subschema_for::<DrainsView>()),
        ("GET /api/v1/bans", generator.subschema_for::<BansView>()),
        ("POST /api/v1/bans", generator.subschema_for::<BannedView>()),
        ("DELETE /api/v1/bans/CIDR", generator.subschema_for::<BannedView>()),
        ("POST /api/v1/banned-names", generator.subschema_for::<NameBanResultView>()),
        ("DELETE /api/v1/banned-names", generator.subschema_for::<NameBanResultView>()),
        ("GET /api/v1/clients", generator.subschema_for::<ClientsView>()),
        ("GET /api/v1/clients/ID", generator.subschema_for::<ClientsView>()),
        ("POST /api/v1/clients/ID/kick", generator.subschema_for::<KickView>()),
        ("GET /api/v1/events", generator.subschema_for::<EventsView>()),
        ("POST /api/v1/log/LEVEL", generator.subschema_for::<LogView>()),
        ("POST /api/v1/reload", generator.subschema_for::<ReloadView>()),
        ("POST /api/v1/members/MEMBER/reload", generator.subschema_for::<ReloadView>()),
        ("POST /api/v1/endpoints/ADDRESS/drain", generator.subschema_for::<OrderView>()),
        ("POST /api/v1/endpoints/ADDRESS/empty", generator.subschema_for::<OrderView>()),
        ("POST /api/v1/pools/NAME/level", generator.subschema_for::<KickView>()),
        ("POST /api/v1/endpoints/ADDRESS/undrain", generator.subschema_for::<OrderView>()),
        ("POST /api/v1/endpoints/ADDRESS/weight", generator.subschema_for::<OrderView>()),
        ("POST /api/v1/endpoints/ADDRESS/max", generator.subschema_for::<OrderView>()),
    ]
}

/// The configuration in force, in the words of its file; null where nothing is set, `[redacted]`
/// for secrets.
#[derive(JsonSchema)]
struct ConfigView {}

// The fields of `tidegate_runtime::log::journal::Event`, whose crate does not know `schemars`.
#[derive(Default, JsonSchema)]
#[serde(default)]
pub(crate) struct EventFields {
    /// Sequence number in this instance, from 1.
    number: u64,
    /// Unix milliseconds, by the instance's clock.
    at_ms: u64,
    /// "info", "warn", "error".
    level: String,
    /// Message and fields, as in the log.
    text: String,
}

/// The schema describes what this release sends, which is always a known value.
macro_rules! lenient {
    ($($known:ty => $schema:tt,)*) => {$(
        impl JsonSchema for Lenient<$known> {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($known).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        }
    )*};
}

lenient! {
    EndpointId => { "type": "string" },
    IpAddr => { "type": "string" },
    SocketAddr => { "type": "string" },
    EndpointState => { "enum": EndpointState::ALL },
    MemberState => { "enum": MemberState::ALL },
    Severity => { "type": "string", "enum": Severity::ALL },
    ProblemSection => { "type": "string", "enum": ProblemSection::ALL },
}

/// `SeenByView` is published as `seen_by`.
fn published_name(type_name: &str) -> String {
    let mut name = String::new();
    for c in type_name.trim_end_matches("View").chars() {
        if c.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(c.to_ascii_lowercase());
    }
    name
}

/// Turns one level of what `schemars` derives into what is promised.
fn publish(schema: &mut Schema) {
    // The width of a number may grow, and defaults are only for the commands.
    for keyword in ["format", "maximum", "default"] {
        schema.remove(keyword);
    }
    if let Some(Value::String(target)) = schema.get_mut("$ref") {
        *target = format!("#/definitions/{}", published_name(target.rsplit('/').next().unwrap()));
    }
    if let Some(Value::String(description)) = schema.get_mut("description") {
        *description = description.replace('\n', " ");
    }
    // A field marked `optional` is always sent, but the last release lacks it.
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    let optional: Vec<_> = (properties.into_iter().flatten())
        .filter_map(|(name, field)| field.as_object_mut()?.remove("optional").map(|_| json!(name)))
        .collect();
    if let Some(Value::Array(required)) = schema.get_mut("required") {
        required.retain(|name| !optional.contains(name));
    }
}

fn document() -> Value {
    let mut generator = SchemaSettings::draft07().for_serialize().into_generator();
    generator.subschema_for::<ErrorView>();
    let published = |mut schema: Schema| {
        RecursiveTransform(publish).transform(&mut schema);
        schema.to_value()
    };
    let paths: Map<_, _> = (paths(&mut generator).into_iter())
        .map(|(route, schema)| (route.to_owned(), published(schema)))
        .collect();
    let definitions: Map<_, _> = (generator.take_definitions(false).into_iter())
        .map(|(name, schema)| (published_name(&name), published(schema.try_into().unwrap())))
        .collect();
    json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "Answers of the admin API of tidegate",
        "description": "`paths` names the definition of each answer; refusals (400 to 504, without 422) are `error`. Later releases may say more, and never less.",
        "paths": paths,
        "definitions": definitions,
    })
}

#[test]
fn the_published_schema_is_that_of_the_views() {
    let file = "../../docs/api.schema.json";
    let text = format!("{:#}\n", document());
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(file, &text).unwrap();
    }
    let is_fresh = std::fs::read_to_string(file).unwrap() == text;
    assert!(
        is_fresh,
        "docs/api.schema.json is outdated; run UPDATE=1 cargo test -p tidegate-api schema"
    );
}

#[test]
fn the_schema_of_an_event_has_all_its_fields() {
    let event = json!(tidegate_runtime::log::journal::Event::default());
    let schema = json!(schemars::schema_for!(EventFields));
    let names = |object: &Value| object.as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(names(&event), names(&schema["properties"]));
}
