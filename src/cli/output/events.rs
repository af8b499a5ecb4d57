//! Events for people: a log line as a sentence. The status page words them alike, in `timeline.js`.

use tidegate_runtime::log::split::split_event;

/// Fields that only matter in the log, or that are part of the sentence.
const UNTOLD: [&str; 5] = ["peer", "generation", "addr", "hint", "why"];

/// Lines that only repeat an operator's request, which has a line of its own.
const ECHOES: [&str; 3] = ["order written", "ban written", "another instance requests a reload"];

/// The event in words. The members that log the same event get the same sentence. `None`: it is not
/// worth a row.
pub(crate) fn event_sentence(text: &str) -> Option<String> {
    let (message, fields) = split_event(text);
    let field =
        |name: &str| fields.iter().find(|(key, _)| *key == name).map_or("", |(_, value)| value);
    let (endpoint, network, member) = (field("endpoint"), field("network"), field("member"));
    let undone = if field("on") == "false" { "un" } else { "" };
    let what = if field("empties") == "true" { "empty" } else { field("what") };
    let why = if field("why").is_empty() { String::new() } else { format!(": {}", field("why")) };
    Some(match message {
        _ if ECHOES.contains(&message) => return None,
        "problem" => field("text").to_owned(),
        "broker state changed" => {
            let state = if field("to") == "none" { "removed" } else { field("to") };
            format!("broker {endpoint} is {state}{why}")
        }
        "operator changed an endpoint" => format!("operator: {what} {endpoint}"),
        "operator changed an endpoint; no other one accepts clients" => {
            format!("operator: {what} {endpoint}; no other broker accepts clients")
        }
        "operator changed a ban" => format!("operator: {undone}ban {network}"),
        "operator changed a ban by name" => {
            // The name is the first field.
            let (kind, name) = fields.first()?;
            format!("operator: {undone}ban {} {name}", kind.replace('_', " "))
        }
        "operator closes connections" => format!("operator: disconnect {}", field("whom")),
        "operator levels a pool" => format!("operator: rebalance {}", field("pool")),
        "operator requests a reload" if field("order").eq_ignore_ascii_case("check") => {
            return None;
        }
        "operator requests a reload" => format!("operator: reload {member}").trim_end().to_owned(),
        "banned" => format!("{network} is banned automatically"),
        "instance state changed" => format!("instance {member} is {}", field("state")),
        "instance lost" => format!("instance {member} is lost"),
        _ => with_fields(&(message.replace("levelling", "rebalancing") + &why), &fields),
    })
}

fn with_fields(message: &str, fields: &[(&str, String)]) -> String {
    let told = fields.iter().filter(|(name, value)| !value.is_empty() && !UNTOLD.contains(name));
    let told = told.map(|(name, value)| {
        let name = name.replace("endpoint", "broker").replace("member", "instance");
        format!("{}: {value}", name.replace('_', " "))
    });
    let told: Vec<_> = told.collect();
    if told.is_empty() { message.to_owned() } else { format!("{message} ({})", told.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_is_a_sentence_without_fields() {
        for (text, sentence) in [
            (
                r#"instance state changed member="lb-1.old-40f1" addr=10.0.0.5:7946 generation=7 state="gone""#,
                "instance lb-1.old-40f1 is gone",
            ),
            (
                r#"broker state changed pool="a" endpoint=10.0.0.1:1883 from="up" to="down" why="connection refused""#,
                "broker 10.0.0.1:1883 is down: connection refused",
            ),
            (
                r#"operator changed an endpoint endpoint=10.0.0.1:1883 what="drain" empties=true"#,
                "operator: empty 10.0.0.1:1883",
            ),
            (r#"operator requests a reload order=Take member="lb-2""#, "operator: reload lb-2"),
            (r#"problem text="pool a is full" advice="add a broker""#, "pool a is full"),
            (
                "moved endpoint=10.0.0.1:1883 members=2",
                "moved (broker: 10.0.0.1:1883, instances: 2)",
            ),
            (r#"two clients client_id="a b=c" peer=10.0.0.9:1"#, "two clients (client id: a b=c)"),
            (
                r#"levelling stopped closed=23 why="no room""#,
                "rebalancing stopped: no room (closed: 23)",
            ),
            (r#"broker state changed endpoint=b to="none""#, "broker b is removed"),
            (
                r#"operator changed a ban by name client_id="a on=true" on=false reason="""#,
                "operator: unban client id a on=true",
            ),
            ("reloaded", "reloaded"),
        ] {
            assert_eq!(event_sentence(text).unwrap(), sentence);
        }
        assert_eq!(event_sentence(r#"order written what="drain" on=false"#), None);
    }
}
