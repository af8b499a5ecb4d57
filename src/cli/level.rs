//! `tidegate level`: moves connections to the endpoints or instances that have too few.

use super::output::{instance_level_lines, kick_lines, level_line, reassigned_line};
use super::print_line;
use super::remote::{AdminArgs, terminal_safe};
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use serde_json::{Value, json};

/// Which pool, and how fast.
#[derive(Debug, Args)]
pub(super) struct LevelArgs {
    /// Only this pool [default: all]
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pool: Option<String>,
    /// Only show how many connections would move, and how long that takes
    #[arg(long)]
    dry_run: bool,
    /// Move clients that belong to another pool by the current rules of their listener, and no others
    #[arg(long)]
    rules: bool,
    /// Level the instances and not the endpoints
    #[arg(long, conflicts_with_all = ["pool", "rules"])]
    instances: bool,
    /// Maximum number of connections closed per second, on the whole tier [default: level.rate of the pool, or drain.rate]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    #[command(flatten)]
    admin: AdminArgs,
}

pub(super) fn level(args: &LevelArgs, global: &AdminArgs) -> anyhow::Result<()> {
    let admin = args.admin.or(global);
    let client = admin.client()?;
    if args.instances {
        let response = client.level_instances(args.rate, args.dry_run)?;
        let view = serde_json::from_value(response.clone())?;
        return admin.show(&response, |_| instance_level_lines(&view, args.dry_run));
    }
    let pools = match &args.pool {
        Some(name) => vec![client.pool(name)?],
        None => client.get("/api/v1/pools")?["pools"].as_array().cloned().unwrap_or_default(),
    };
    let (mut responses, mut lines) = (Vec::new(), String::new());
    if args.rules {
        let options = if args.dry_run { &["rules", "dry_run"][..] } else { &["rules"] };
        for pool in &pools {
            let name = pool["name"].as_str().unwrap_or_default();
            let response = client.level(name, args.rate, options)?;
            if args.dry_run {
                lines += &reassigned_line(&response);
            } else {
                lines.extend(["pool ", name, ": ", &kick_lines(&response)]);
            }
            responses.push(response);
        }
        return print_line(
            if admin.json { terminal_safe(&Value::Array(responses)) } else { lines }.trim_end(),
        );
    }
    let (count, mut obstacles) = (pools.len(), 0);
    for mut pool in pools {
        if let Some(rate) = args.rate {
            pool["level"]["rate"] = rate.into();
        }
        let level = &pool["level"];
        // A pool that cannot be levelled does not block the others.
        let has_nothing =
            level["connections"] == 0 && (level["obstacle"].is_null() || args.pool.is_none());
        if args.dry_run || has_nothing {
            obstacles += usize::from(!args.dry_run && !level["obstacle"].is_null());
            lines += &level_line(&pool);
            responses.push(json!({ "pool": pool["name"], "level": pool["level"] }));
            continue;
        }
        let name = pool["name"].as_str().unwrap_or_default();
        let response = client.level(name, args.rate, &[])?;
        lines.extend(["pool ", name, ": ", &kick_lines(&response)]);
        responses.push(response);
    }
    print_line(
        if admin.json { terminal_safe(&Value::Array(responses)) } else { lines }.trim_end(),
    )?;
    // The policy of some pools never allows levelling.
    anyhow::ensure!(obstacles == 0 || obstacles < count, "no pool can be levelled now");
    Ok(())
}
