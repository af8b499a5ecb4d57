//! `tidegate import`: reads the files of another balancer, prints a tidegate configuration, and checks it like `tidegate check`.
//!
//! The conversion is in the crate `tidegate-import`, which reads nothing itself.

use super::{CliError, counted, eprint_line, print_line};
use crate::config::{self, Environment, LoadedConfig, System};
use anyhow::Context as _;
use clap::Args;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use tidegate_import::{AddressList, ClosedListener, FileAccess, ImportError, ImportOutput};
use tidegate_runtime::encoding;

/// The name of the printed file in messages.
const NAME: &str = "tidegate.toml";

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    /// haproxy.cfg, nginx.conf, or the TCP services of ingress-nginx as YAML; several files of HAProxy are one configuration
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Write the address lists that the result needs into this directory, where the configuration file will be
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
    let path = folder.join(NAME);
    let lists = if has_lists { &*imported.lists } else { &[] };
    let environment = WithOutput { environment, path: &path, text: &imported.text, lists };
    let checked = config::load_with(&path, &environment);
    Ok(Conversion { imported, checked })
}

/// Prints the result in any case. It fails if `check` would, or if a listener is commented out.
pub(super) fn import(args: &ImportArgs) -> Result<(), CliError> {
    let name = |path: &PathBuf| {
        let name = path.to_str().map(str::to_owned);
        name.with_context(|| format!("{}: the name is not UTF-8; rename the file", path.display()))
    };
    let files = args.files.iter().map(name).collect::<anyhow::Result<Vec<_>>>()?;
    let folder = args.lists.as_deref().unwrap_or_else(|| Path::new(""));
    let Conversion { imported, checked } =
        convert(&files, folder, args.lists.is_some(), &System)
            .map_err(|error| CliError::Refused(vec![error.to_string()]))?;
    if let Some(folder) = &args.lists {
        write_lists(folder, &imported.lists)?;
    }
    print_line(imported.text.trim_end())?;
    let closed = imported.closed.iter().flat_map(|listener| {
        let ClosedListener { name, bind, reasons } = listener;
        reasons
            .iter()
            .map(move |reason| format!("listener {name} ({bind}) is commented out: {reason}"))
    });
    let mut problems: Vec<_> = closed.collect();
    match checked {
        Ok(_) if !problems.is_empty() => {
            problems.push("the result is printed all the same; resolve the TODOs of these listeners, then remove their # signs".to_owned());
            Err(CliError::Refused(problems))
        }
        Ok(loaded) => {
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
        let is_same = |content| {
            let text = encoding::text_lenient(content);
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
        let text = encoding::text_lenient(content).map_err(io::Error::other)?;
        // Some editors still end lines with CR alone.
        Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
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

/// The environment as it will be when the result has been saved.
struct WithOutput<'a> {
    environment: &'a dyn Environment,
    path: &'a Path,
    text: &'a str,
    lists: &'a [AddressList],
}

impl Environment for WithOutput<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        self.environment.variable(name)
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        if path == self.path {
            return config::within_limit(self.text.as_bytes().to_vec());
        }
        let is_match = |list: &&AddressList| path == self.path.with_file_name(&list.name);
        match self.lists.iter().find(is_match) {
            Some(list) => Ok(list.text.as_bytes().to_vec()),
            None => self.environment.read(path),
        }
    }

    fn read_long(&self, path: &Path) -> io::Result<Vec<u8>> {
        self.read(path).or_else(|_| self.environment.read_long(path))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.environment.list(folder)
    }

    fn host_name(&self) -> String {
        self.environment.host_name()
    }

    fn is_folder(&self, path: &Path) -> bool {
        self.environment.is_folder(path)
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
