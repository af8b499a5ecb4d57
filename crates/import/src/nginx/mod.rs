//! nginx.conf: `stream`, and `http` with WebSocket.
//!
//! Reading order: `tree` (directives and includes), `scope` (what blocks inherit), then `stream`, `http` and `listen`.

mod choice;
mod http;
mod listen;
mod scope;
mod stream;
mod tree;
mod upstream;
mod variable;

use crate::model::DraftConfig;
use crate::sources::{ImportError, folder_of};
use scope::BlockScope;
use tree::Directive;
use variable::Variables;

/// Converts a file and what it includes. For a fragment without `stream` or `http` around it, the kind is guessed from its content.
pub(crate) fn import(
    config: &mut DraftConfig<'_>,
    file: u32,
    text: &str,
) -> Result<(), ImportError> {
    let main = config.sources.name(file).to_owned();
    let folder = folder_of(&main);
    let directives = tree::read(&main, file, text, &mut config.sources, &mut config.notes)?;
    let has = |block: &[Directive], names: &[&str]| {
        block.iter().any(|directive| names.contains(&&*directive.name))
    };
    if has(&directives, &["server", "upstream"]) {
        let inner = ["location", "server_name", "root", "return"];
        let is_http = directives.iter().any(|directive| has(&directive.block, &inner));
        import_block(&directives, is_http, folder, config);
        return Ok(());
    }
    for directive in &directives {
        match &*directive.name {
            name @ ("stream" | "http") => {
                import_block(&directive.block, name == "http", folder, config);
            }
            "worker_processes" => match directive.argument(0).parse::<u64>() {
                Ok(workers @ 1..) => config.global.set("instance.workers", workers.min(1024)),
                _ => config.left_out.count(directive.pos, "worker_processes"),
            },
            _ => leave_out(directive, config),
        }
    }
    Ok(())
}

fn import_block(block: &[Directive], is_http: bool, folder: &str, config: &mut DraftConfig<'_>) {
    let mut variables = Variables::default();
    variables.add(block);
    let upstreams = block.iter().filter(|directive| directive.name == "upstream");
    let upstreams = upstreams.map(|directive| (directive.argument(0), directive)).collect();
    let outside =
        BlockScope { levels: Vec::new(), upstreams: &upstreams, variables: &variables, folder };
    let import = if is_http { http::import } else { stream::import };
    import(block, &outside.within(block), config);
}

fn leave_out(directive: &Directive, config: &mut DraftConfig<'_>) {
    config.left_out.count(directive.pos, &directive.name);
    for inner in &directive.block {
        leave_out(inner, config);
    }
}
