//! `tidegate import`: reads the files of another balancer, prints a tidegate configuration, and
//! checks it like `tidegate check`.
//!
//! The conversion is in the crate `tidegate-import`, which reads nothing itself.

use super::{CliError, counted, eprint_line, print_line};
use crate::config::{self, Environment, LoadedConfig, System};
use anyhow::Context as _;
use clap::Args;
use std::collections::{HashMap, HashSet};
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use tidegate_import::{
    AddressList, ClosedListener, FileAccess, ImportError, ImportOutput, ImportedTables,
};
use tidegate_runtime::encoding;

/// The name of the printed file in messages.
const NAME: &str = "tidegate.toml";

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// haproxy.cfg, nginx.conf, or the TCP services of ingress-nginx as YAML; several files of
    /// HAProxy are one configuration
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Write the address lists that the result needs into this directory, where the configuration
    /// file will be
    #[arg(long, value_name = "FOLDER")]
    lists: Option<PathBuf>,
}

/// A converted configuration, and the result of `check` for it.
#[derive(Debug)]
pub struct Conversion {
    /// The configuration file and the lists that it needs.
    pub imported: ImportOutput,
    /// The settings and warnings of the result, or its mistakes.
    pub checked: Result<LoadedConfig, config::ConfigErrors>,
}

/// Converts files, and checks the result as if it were in `folder` together with its `lists`.
///
/// # Errors
/// If a file cannot be read or has another format.
pub fn convert(
    files: &[String],
    folder: &Path,
    has_lists: bool,
    environment: &dyn Environment,
) -> Result<Conversion, ImportError> {
    let imported = tidegate_import::import(files, &EnvironmentFiles(environment))?;
    Ok(Conversion::check(imported, folder, has_lists, environment))
}

impl Conversion {
    fn check(
        imported: ImportOutput,
        folder: &Path,
        has_lists: bool,
        environment: &dyn Environment,
    ) -> Self {
        let lists = imported.lists.iter().filter(|_| has_lists);
        let files = lists.map(|list| (&*list.name, &*list.text)).chain([(NAME, &*imported.text)]);
        let checked = check_unwritten(folder, NAME, files, environment);
        Self { imported, checked }
    }
}

/// Checks the file `name` as if `files`, each a name and a text, had been written to `folder`.
pub(super) fn check_unwritten<'a>(
    folder: &Path,
    name: &str,
    files: impl Iterator<Item = (&'a str, &'a str)>,
    environment: &'a dyn Environment,
) -> Result<LoadedConfig, config::ConfigErrors> {
    let files = files.map(|(name, text)| (folder.join(name), text)).collect();
    config::load_with(&folder.join(name), &WithFiles { environment, files })
}

/// Converts files for `init --from`, and returns the address lists that the tables need. Where
/// `import --lists` fails, this prints the same result and fails with the same reasons.
pub(super) fn accepted(
    paths: &[PathBuf],
) -> Result<(ImportedTables<'static>, Vec<AddressList>), CliError> {
    let tables = ImportedTables::read(&names(paths)?, &EnvironmentFiles(&System))
        .map_err(|error| CliError::Refused(vec![error.to_string()]))?;
    let Conversion { imported, checked } =
        Conversion::check(tables.output(), Path::new(""), true, &System);
    let mut problems = closed_listeners(&imported);
    if problems.is_empty() && checked.is_ok() {
        return Ok((tables, imported.lists));
    }
    problems.extend(left_out_ports(&imported));
    problems.extend(checked.err().map(|errors| errors.to_string()));
    print_line(imported.text.trim_end())?;
    // If each port is left out for a reason of its own, no certificate or list is the cause.
    let files = if tables.listeners().is_empty() && !imported.left_out.is_empty() {
        ""
    } else {
        ", or run the command where its files are, with sudo if only root can read one"
    };
    problems.push(format!("nothing was written, and the import is printed instead; correct these points in a copy of the source{files} (docs/haproxy.md#read-the-result)"));
    Err(CliError::Refused(problems))
}

fn names(paths: &[PathBuf]) -> anyhow::Result<Vec<String>> {
    let name = |path: &PathBuf| {
        let name = path.to_str().map(str::to_owned);
        name.with_context(|| format!("{}: the name is not UTF-8; rename the file", path.display()))
    };
    paths.iter().map(name).collect()
}

/// A line for each reason why a listener is commented out.
fn closed_listeners(imported: &ImportOutput) -> Vec<String> {
    let lines = imported.closed.iter().flat_map(|listener| {
        let ClosedListener { name, bind, reasons } = listener;
        reasons
            .iter()
            .map(move |reason| format!("listener {name} ({bind}) is commented out: {reason}"))
    });
    lines.collect()
}

/// A line for each port without a listener, except those of [`closed_listeners`].
fn left_out_ports(imported: &ImportOutput) -> Vec<String> {
    let closed: HashSet<_> = imported.closed.iter().map(|listener| &listener.bind).collect();
    let ports = imported.left_out.iter().filter(|port| !closed.contains(&port.address));
    ports.map(ToString::to_string).collect()
}

/// Prints the result in any case. It fails if `check` would, or if a listener is commented out.
pub(super) fn import(args: &ImportArgs) -> Result<(), CliError> {
    let folder = args.lists.as_deref().unwrap_or_else(|| Path::new(""));
    let Conversion { imported, checked } =
        convert(&names(&args.files)?, folder, args.lists.is_some(), &System)
            .map_err(|error| CliError::Refused(vec![error.to_string()]))?;
    if let Some(folder) = &args.lists {
        write_lists(folder, &imported.lists)?;
    }
    print_line(imported.text.trim_end())?;
    let mut problems = closed_listeners(&imported);
    problems.extend(left_out_ports(&imported));
    match checked {
        Ok(_) if !imported.closed.is_empty() => {
            problems.push("the result is printed all the same; resolve the TODOs of these listeners, then remove their # signs".to_owned());
            Err(CliError::Refused(problems))
        }
        Ok(loaded) => {
            for port in &problems {
                eprint_line(port);
            }
            for warning in &loaded.warnings {
                eprint_line(&format!("warning: {warning}"));
            }
            let listeners = counted(loaded.config.listeners.len() as u64, "listener");
            let pools = counted(loaded.config.pools.len() as u64, "pool");
            let todos = match imported.todos {
                0 => String::new(),
                1 => "; 1 comment begins with TODO".to_owned(),
                todos => format!("; {todos} comments begin with TODO"),
            };
            eprint_line(&format!("{NAME}: ok: {listeners}, {pools}{todos}"));
            Ok(())
        }
        Err(errors) => {
            let remedy = if imported.lists.is_empty() || args.lists.is_some() {
                "the result is printed all the same; correct these lines in it, or run the command where the files are"
            } else {
                "the result is printed all the same; with --lists FOLDER, the command also writes the address lists that it needs"
            };
            problems.extend([errors.to_string(), remedy.to_owned()]);
            Err(CliError::Refused(problems))
        }
    }
}

/// Never overwrites a list with other content, which an operator may have changed.
fn write_lists(folder: &Path, lists: &[AddressList]) -> anyhow::Result<()> {
    for list in lists {
        let path = folder.join(&list.name);
        let is_same = |content: Vec<u8>| {
            let text = encoding::text_lenient(&content);
            text.is_ok_and(|text| encoding::lines(&text).eq(list.text.lines()))
        };
        match System.read_long(&path).map(is_same) {
            Ok(true) => {}
            Ok(false) => {
                anyhow::bail!("{} exists with other addresses; move it away", path.display())
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                std::fs::write(&path, &list.text)
                    .with_context(|| format!("cannot write {}", path.display()))?;
            }
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        }
    }
    Ok(())
}

/// Files and variables for the conversion.
struct EnvironmentFiles<'w>(&'w dyn Environment);

impl FileAccess for EnvironmentFiles<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        self.0.variable(name)
    }

    fn read(&self, path: &str) -> io::Result<String> {
        let content = self.0.read_long(Path::new(path))?;
        let text = encoding::text_lenient(&content).map_err(io::Error::other)?;
        // Some editors still end lines with CR alone.
        Ok(if text.contains('\n') { text.into_owned() } else { text.replace('\r', "\n") })
    }

    fn exists(&self, path: &str) -> bool {
        self.0.read(Path::new(path)).is_ok()
    }

    fn list(&self, folder: &str) -> Option<Vec<String>> {
        let folder = Path::new(folder);
        if !self.0.is_folder(folder) {
            return None;
        }
        let paths = self.0.list(folder).ok()?;
        // A name that is not UTF-8 stays in the list, so that the attempt to read it is reported.
        Some(paths.iter().map(|path| path.to_string_lossy().into_owned()).collect())
    }
}

/// The environment as it will be when some files have been written.
struct WithFiles<'a> {
    environment: &'a dyn Environment,
    files: HashMap<PathBuf, &'a str>,
}

impl Environment for WithFiles<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        self.environment.variable(name)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self.files.get(path) {
            Some(text) => config::within_limit(text.as_bytes().to_vec()),
            None => self.environment.read(path),
        }
    }

    fn read_long(&self, path: &Path) -> io::Result<Vec<u8>> {
        match self.files.get(path) {
            Some(text) => Ok(text.as_bytes().to_vec()),
            None => self.environment.read_long(path),
        }
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.environment.list(folder)
    }

    fn host_name(&self) -> String {
        self.environment.host_name()
    }

    fn is_folder(&self, path: &Path) -> bool {
        let is_new = self.files.keys().any(|file| file.parent() == Some(path));
        is_new || self.environment.is_folder(path)
    }

    fn now(&self) -> SystemTime {
        self.environment.now()
    }

    fn exposed(&self, path: &Path) -> Option<u32> {
        self.environment.exposed(path)
    }

    fn is_own_address(&self, ip: IpAddr) -> bool {
        self.environment.is_own_address(ip)
    }

    fn descriptors_max(&self) -> u64 {
        self.environment.descriptors_max()
    }
}
