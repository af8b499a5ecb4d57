//! nginx.conf: `stream`, and `http` with WebSocket.
//!
//! Reading order: `tree` (directives and includes), `scope` (what blocks inherit), then `stream`,
//! `http` and `listen`.

mod choice;
mod http;
mod listen;
mod scope;
mod stream;
mod tls;
mod tree;
mod upstream;

use crate::ledger::{Statement, is_listed, report_unsettled};
use crate::model::DraftConfig;
use crate::note::Notes;
use crate::sources::{ImportError, folder_of};
use scope::Definitions;

/// Directives about the processes of NGINX.
const NO_EFFECT: &str = "daemon debug_points env error_log events load_module lock_file master_process pcre_jit pid ssl_engine thread_pool \
    timer_resolution user worker_* working_directory";

/// Converts a file and what it includes. For a fragment without `stream` or `http` around it, the
/// kind is guessed from its content.
pub(crate) fn import(
    config: &mut DraftConfig<'_>,
    file: u32,
    text: &str,
) -> Result<(), ImportError> {
    let main = config.sources.name(file).to_owned();
    let folder = folder_of(&main);
    let mut directives = tree::read(&main, file, text, &mut config.sources)?;
    let has = |block: &[Statement], names| {
        block.iter().any(|directive| is_listed(names, directive.keyword()))
    };
    if let Some(pos) =
        directives.first().map(|first| first.pos).filter(|_| has(&directives, "listen"))
    {
        let mut server = Statement::new(pos, vec!["server".to_owned()]);
        server.block = directives;
        directives = vec![server];
    }
    if has(&directives, "server upstream") && !has(&directives, "stream http") {
        let is_http = directives.iter().any(|directive| has(&directive.block, "location root"));
        import_block(&directives, is_http, folder, config)?;
    } else {
        for directive in &directives {
            top_level(directive, folder, config)?;
        }
    }
    report_unsettled(&directives, &mut config.notes);
    Ok(())
}

fn top_level(
    directive: &Statement,
    folder: &str,
    config: &mut DraftConfig<'_>,
) -> Result<(), ImportError> {
    match (directive.keyword(), directive.word(1).parse::<u64>()) {
        (name @ ("stream" | "http"), _) => {
            import_block(&directive.block, name == "http", folder, config)?;
            report_unsettled(&directive.block, &mut config.notes);
            directive.settle();
        }
        ("mail", _) => {
            for server in directive.block.iter().filter(|line| line.keyword() == "server") {
                // The whole block gets a TODO, because nothing settles it.
                let sockets = listen::sockets(server, None, &mut Notes::default(), config)?;
                listen::leave_out(&sockets, "mail", config);
            }
        }
        ("worker_processes", Ok(workers @ 1..)) => {
            config.global.set("instance.workers", workers.min(1024));
            directive.settle();
        }
        (name, _) if is_listed(NO_EFFECT, name) => directive.leave_out(&mut config.left_out),
        _ => {}
    }
    Ok(())
}

fn import_block(
    block: &[Statement],
    is_http: bool,
    folder: &str,
    config: &mut DraftConfig<'_>,
) -> Result<(), ImportError> {
    let definitions = Definitions::new(block, folder);
    for server in block.iter().filter(|directive| directive.keyword() == "server") {
        let convert = if is_http { http::server } else { stream::server };
        convert(server, &definitions, config)?;
    }
    let mut notes = Notes::default();
    for directive in block.iter().filter(|directive| directive.keyword() != "server") {
        if directive.keyword() == "upstream" && !directive.is_settled() {
            notes.explain(
                directive.pos,
                directive.word(1),
                "no listener above uses this upstream, so it is left out",
            );
            directive.settle();
        } else if directive.doubts.is_empty() && !directive.is_settled() {
            // The ledgers have seen all directives that a converted server inherits or refers to.
            directive.leave_out(&mut config.left_out);
        }
    }
    config.add_comments(notes);
    Ok(())
}
