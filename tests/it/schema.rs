//! Checks the JSON Schemas of the configuration (config/tidegate.schema.json) and the admin API
//! (docs/api.schema.json) against the program.

use crate::cluster::Tier;
use crate::config::{reference_with_every_key, toml_files};
use crate::live::connect;
use crate::rig::http_request;
use crate::support::fake::{FakeBroker, Script};
use crate::support::wait;
use crate::validator::Schema;
use serde_json::Value;
use std::net::SocketAddr;
use std::path::Path;

const CONFIGURATION: &str = "config/tidegate.schema.json";

#[test]
fn valid_configurations_match_the_schema() {
    let schema = Schema::read(CONFIGURATION);
    let folders = ["config", "tests/fixtures/config/valid", "tests/fixtures/config/doubtful"];
    let mut texts: Vec<_> = folders
        .into_iter()
        .flat_map(toml_files)
        .map(|file| std::fs::read_to_string(file).unwrap())
        .collect();
    texts.push(reference_with_every_key());
    for text in texts {
        let value = toml::from_str(&text).unwrap();
        assert_eq!(schema.faults(&schema.root, &value), [], "{text}");
    }
}

/// Whether a schema can find the error, which means that a single value shows it: keys, types,
/// words, formats.
fn is_visible(path: &str, message: &str) -> bool {
    let is = |beginnings: &[&str]| beginnings.iter().any(|words| message.starts_with(words));
    let required = [".bind", ".cert", ".key", ".keys_file", ".address"];
    let types = [
        "is a string",
        "is an integer",
        "is a float",
        "is a boolean",
        "is an array",
        "is a date",
        "is a table",
    ];
    let number = message.strip_prefix("out of range (");
    let is_number = |text: &str| text.starts_with(|c: char| c == '-' || c.is_ascii_digit());
    is(&["unknown key", "unknown word", "has no unit", "not a size"])
        || is(&types)
        // The pattern does not check the order of the units, to stay readable.
        || is(&["not a duration"]) && !message.contains("\"30s1m\"")
        // For two ranges the schema only has the sum.
        || number.is_some_and(is_number) && !message.contains("0, or")
        || is(&["missing"]) && required.iter().any(|key| path.ends_with(key))
}

#[test]
fn the_schema_rejects_all_mistakes_that_a_schema_can_detect() {
    let schema = Schema::read(CONFIGURATION);
    let mut seen = 0;
    for file in toml_files("tests/fixtures/config/invalid") {
        // JSON cannot represent this number.
        let text = std::fs::read(&file).unwrap();
        let text = String::from_utf8_lossy(&text).replace("99999999999999999999", "999999999999");
        let Ok(value) = toml::from_str::<Value>(&text) else {
            continue;
        };
        let faults = schema.faults(&schema.root, &value);
        let expected =
            std::fs::read_to_string(Path::new(&file).with_extension("expected")).unwrap();
        for line in expected.lines() {
            let mut parts = line.splitn(3, ": ");
            let (_, Some(path), Some(message)) = (parts.next(), parts.next(), parts.next()) else {
                continue;
            };
            // A variable may have any value.
            if !is_visible(path, message) || message.contains("(\"${") {
                continue;
            }
            seen += 1;
            // If a value can have several forms, the fault is reported for the value as a whole.
            let is_it = |fault: &str| {
                path.strip_prefix(fault)
                    .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            };
            assert!(faults.iter().any(|fault| is_it(&fault.path)), "{line}\n{faults:#?}");
        }
    }
    assert!(seen >= 70, "only {seen} mistakes");
}

#[tokio::test]
async fn responses_of_a_live_tier_match_the_schema_and_every_route_is_described() {
    let mut schema = Schema::read("docs/api.schema.json");
    schema.closed = true;
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let mut brokers = Vec::new();
    for script in [Script::Serve, Script::Serve, Script::CloseAfterConnect] {
        brokers.push(FakeBroker::start(any, script).await.unwrap());
    }
    let [one, two, bad] = [0, 1, 2].map(|index: usize| brokers[index].addr().to_string());
    let mut tier = Tier::new(&format!("endpoints = [\"{one}\", \"{two}\", \"{bad}\"]"));
    let acme = crate::acme::table(&tier, any);
    tier.start_all(3, |text| text.insert_str(0, &acme)).await;
    let (_here, _) = connect(&tier, 0, "here").await;
    let (_there, _) = connect(&tier, 1, "there").await;
    drop(connect(&tier, 0, "gone").await);
    let admin = tier.admin(0);
    let request = async |method: &str, path: &str| {
        let (status, body) = http_request(admin, method, path).await;
        let response: Value =
            serde_json::from_str(&body).unwrap_or_else(|_| panic!("{path}: {body}"));
        (status, response)
    };
    let target = format!("/api/v1/endpoints/{two}/weight?value=3&for=1h&reason=new%20disk");
    assert_eq!(request("POST", &target).await.0, 200);
    for client in ["203.0.113.7", "203.0.113.8"] {
        let target = format!("/api/v1/bans?cidr={client}&for=1h&reason=a%20scan");
        assert_eq!(request("POST", &target).await.0, 200);
        let is_listed =
            async || request("GET", "/api/v1/bans").await.1.to_string().contains(client);
        wait::until_async("the ban is listed", is_listed).await;
    }

    for query in ["id=gone", "cn=meter&for=1h&reason=stolen"] {
        assert_eq!(request("POST", &format!("/api/v1/banned-names?{query}")).await.0, 200);
    }

    let paths = schema.root["paths"].as_object().unwrap();
    for (route, part) in paths {
        let (method, path) = route.split_once(' ').unwrap();
        let path = path
            .replace("CIDR", "203.0.113.7")
            .replace("NAME", "brokers")
            .replace("MEMBER", "lb-1")
            .replace("ID", "gone")
            .replace("LEVEL", "info")
            .replace("ADDRESS", &two);
        let query = match path.rsplit('/').next().unwrap() {
            "clients" | "gone" | "events" | "problems" | "history" | "closing" => "?tier",
            "weight" | "max" => "?value=7",
            "bans" => "?cidr=203.0.113.9",
            "banned-names" => "?id=gone",
            "reload" => "?check",
            _ => "",
        };
        let target = path + query;
        // On a busy machine, the result of a reload may come too late.
        let answer = async || request(method, &target).await;
        let (status, response) = wait::for_value(route, answer, |(status, _)| *status != 504).await;
        assert_eq!(status, 200, "{route}: {response}");
        assert_eq!(schema.faults(part, &response), [], "{route}: {response:#}");
    }

    let (status, refused) = request("GET", "/api/v1/nothing").await;
    assert_eq!(status, 404);
    let error = &schema.root["definitions"]["error"];
    assert_eq!(schema.faults(error, &refused), []);
    for route in refused["try"].as_array().unwrap() {
        let route = route.as_str().unwrap().split('?').next().unwrap();
        let route = match route.split_once(' ') {
            Some(_) => route.to_owned(),
            None => format!("GET {route}"),
        };
        let is_text = ["GET /healthz", "GET /metrics"].contains(&route.as_str());
        assert!(is_text || paths.contains_key(&route), "{route} is not described");
    }
}
