//! `tidegate init`: writes the files for one instance or a tier into a folder, and prints what to
//! do next.
//!
//! Reading order: `host` (the arguments), `plan` (addresses and ports), `imported` and `placement`
//! (for `--from`), `configuration`, `certificate` and `acme` (the contents), `folder` (writes all
//! files or none), `steps` (the output). It looks up no name and contacts no host: the files may be
//! for another network.

mod acme;
mod certificate;
mod configuration;
mod folder;
mod host;
mod imported;
mod placement;
mod plan;
mod steps;

use super::import::check_unwritten;
use super::{CliError, eprint_line, print_line};
use crate::config::ACME_NAMES_MAX;
use crate::config::{Environment as _, System, acme_name};
use anyhow::Context as _;
use certificate::TrialCertificate;
use clap::Args;
use folder::NewFile;
use host::{BrokerAddress, HostAddress};
use imported::{ImportSummary, ImportedSource};
use plan::{PlannedAcme, TierPlan};
use std::path::PathBuf;
use tidegate_gossip::generate_key;
use tidegate_import::SHARED_HOST;
use tidegate_runtime::clock;

/// The end of `init --help`.
pub(super) const EXAMPLES: &str = "Examples:
  tidegate init tier --brokers 10.0.0.11:1883,10.0.0.12:1883 --tier 10.0.0.5,10.0.0.6
  tidegate init tier --from haproxy.cfg --emqx --tier 10.0.0.5,10.0.0.6
  tidegate init tier --brokers emqx:1883 --tier 192.0.2.5,192.0.2.6 --acme mqtt.example.com";

/// Where to write, for which brokers and hosts.
#[derive(Debug, Args)]
pub(super) struct InitArgs {
    /// Directory for the files, created if missing; no file is overwritten
    #[arg(value_name = "DIR")]
    folder: PathBuf,
    /// A DNS name with the addresses of all brokers, or each broker, separated by commas
    #[arg(long, value_name = "NAME:PORT", value_delimiter = ',')]
    #[arg(required_unless_present_any = ["from", "secrets_only"])]
    brokers: Vec<BrokerAddress>,
    /// Take the listeners and brokers from haproxy.cfg, nginx.conf or another file that `import`
    /// reads; repeat it for several files
    #[arg(long, value_name = "FILE", conflicts_with = "brokers")]
    from: Vec<PathBuf>,
    /// The IP address or host name of each instance, separated by commas [default: one instance on
    /// this host]
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    tier: Vec<HostAddress>,
    /// The DNS name that clients will connect to, for the certificate and the DNS records
    #[arg(long, value_parser = host::dns_name)]
    name: Option<String>,
    /// Get the certificate for these DNS names from Let's Encrypt, and write no test certificate;
    /// separate them by commas
    #[arg(long, value_name = "NAME", value_delimiter = ',', value_parser = acme_name)]
    acme: Vec<String>,
    /// Accept the terms of Let's Encrypt; without this, you accept them in the files
    #[arg(long, requires = "acme")]
    accept_terms: bool,
    /// The brokers are EMQX nodes: use their API for health checks; settings that need a change in
    /// EMQX are commented out
    #[arg(long)]
    emqx: bool,
    /// Add this number to each default or imported port, for a tier beside programs that use those
    /// ports
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    #[arg(value_parser = clap::value_parser!(u16).range(..=i64::from(plan::PORT_OFFSET_MAX)))]
    port_offset: u16,
    /// Write only keys, tokens and the test certificate; succeeds without a change if DIR has all
    /// of them
    #[arg(long, conflicts_with_all = ["brokers", "from", "emqx", "port_offset", "acme", "accept_terms"])]
    secrets_only: bool,
}

pub(super) fn init(args: &InitArgs) -> Result<(), CliError> {
    if args.secrets_only {
        return init_secrets(args);
    }
    if !args.from.is_empty() {
        return init_from(args);
    }
    let plan = plan(args, &[])?;
    let mut files = secrets(args)?;
    files.extend(admin_certificate(&plan)?);
    files.extend(plan.instances.iter().map(|instance| {
        let text = configuration::text(&plan, instance, &args.brokers, args.emqx);
        NewFile::public(&instance.file(), text)
    }));
    write(args, &plan, &files, None)?;
    if args.emqx && host::has_shared_host(&args.brokers) {
        eprint_line(&format!("warning: {SHARED_HOST}"));
    }
    Ok(())
}

fn init_from(args: &InitArgs) -> Result<(), CliError> {
    let source = ImportedSource::read(&args.from, &args.tier, args.port_offset, args.emqx)?;
    let plan = plan(args, &source.ports())?;
    let mut files = secrets(args)?;
    files.extend(admin_certificate(&plan)?);
    let summary = source.add_files(&plan, &mut files);
    check_challenge_port(&plan, &summary)?;
    let warnings = check(args, &plan, &files)?;
    write(args, &plan, &files, Some(&summary))?;
    for warning in warnings {
        eprint_line(&format!("warning: {warning}"));
    }
    Ok(())
}

fn plan(args: &InitArgs, imported_ports: &[u16]) -> Result<TierPlan, CliError> {
    let mut plan =
        TierPlan::new(&args.tier, &args.brokers, imported_ports, args.port_offset, plan::is_in_use)
            .map_err(|error| CliError::Refused(vec![format!("tidegate: --tier: {error}")]))?;
    plan.acme = planned_acme(args)?;
    Ok(plan)
}

/// The certificate of `--acme`. Like the test certificate, it also has the name of `--name`.
fn planned_acme(args: &InitArgs) -> Result<Option<PlannedAcme>, CliError> {
    if args.acme.is_empty() {
        return Ok(None);
    }
    let mut names = Vec::new();
    if let Some(name) = &args.name {
        names.push(acme_name(name).map_err(|error| {
            CliError::Refused(vec![format!("tidegate: --name {name} with --acme: {error}")])
        })?);
    }
    for name in &args.acme {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
    if names.len() > ACME_NAMES_MAX {
        let text = format!("tidegate: --acme: a certificate has at most {ACME_NAMES_MAX} names");
        return Err(CliError::Refused(vec![text]));
    }
    Ok(Some(PlannedAcme { names, accepts_terms: args.accept_terms }))
}

/// Refuses `--acme` if an imported listener has the port at which the tier would answer the CA.
fn check_challenge_port(plan: &TierPlan, imported: &ImportSummary) -> Result<(), CliError> {
    let port = plan.challenge_port();
    let ending = format!(":{port}");
    match imported.listeners.iter().find(|(_, bind)| bind.ends_with(&ending)) {
        Some((name, _)) if plan.acme.is_some() => Err(CliError::Refused(vec![format!(
            "tidegate: --acme: the CA's challenges need port {port}, which the imported listener {name} has; \
             give it another port in a copy of the source, or see docs/acme.md#dns-challenges-with-lego"
        )])),
        _ => Ok(()),
    }
}

/// Checks the file of each instance, and returns the warnings of the first. An import can be valid
/// at its own address and not at these, as when an instance would get the address of a broker.
fn check(args: &InitArgs, plan: &TierPlan, files: &[NewFile]) -> Result<Vec<String>, CliError> {
    let mut warnings = None;
    let texts: Vec<_> =
        files.iter().map(|file| acme::with_accepted_terms(file.content())).collect();
    for instance in &plan.instances {
        let files = files.iter().map(NewFile::name).zip(texts.iter().map(String::as_str));
        let loaded = check_unwritten(&args.folder, &instance.file(), files, &System).map_err(|errors| {
            let remedy = "nothing was written; choose other addresses with --tier, or other ports with --port-offset";
            CliError::Refused(vec![errors.to_string(), remedy.to_owned()])
        })?;
        warnings.get_or_insert_with(|| loaded.warnings.iter().map(ToString::to_string).collect());
    }
    Ok(warnings.unwrap_or_default())
}

/// Writes the files, and prints the next steps.
fn write(
    args: &InitArgs,
    plan: &TierPlan,
    files: &[NewFile],
    imported: Option<&ImportSummary>,
) -> Result<(), CliError> {
    folder::write_all(&args.folder, files).context("nothing was written")?;
    // "." and ".." have no name under which a copy would arrive.
    let resolved = args.folder.canonicalize().context("cannot resolve the directory")?;
    let folder = steps::FolderNames::new(&args.folder, &resolved);
    let name = args.name.as_ref().or_else(|| args.acme.first());
    print_line(&steps::next_steps(plan, &folder, name.map(String::as_str), imported))?;
    if args.emqx {
        print_line(steps::EMQX)?;
    }
    Ok(())
}

/// Writes the secrets, unless they exist. Compose runs this at each start, in an image that has no
/// shell to look for the files first.
fn init_secrets(args: &InitArgs) -> Result<(), CliError> {
    let files = secrets(args)?;
    let names = files.iter().map(NewFile::name).collect::<Vec<_>>().join(", ");
    let shown = args.folder.display();
    if files.iter().all(|file| args.folder.join(file.name()).is_file()) {
        print_line(&format!("Kept in {shown}: {names}"))?;
        for name in args.name.iter().cloned().chain(args.tier.iter().map(HostAddress::to_string)) {
            let fault = match certificate::has_name(&args.folder.join("server.crt"), &name) {
                Ok(true) => continue,
                Ok(false) => {
                    format!("is not valid for {name}; for a new one, use another directory")
                }
                Err(error) => format!("cannot be checked for {name}: {error}"),
            };
            eprint_line(&format!("warning: the kept server.crt {fault}"));
        }
    } else {
        folder::write_all(&args.folder, &files).context("nothing was written")?;
        print_line(&format!("Written to {shown}: {names}"))?;
    }
    Ok(())
}

/// The files of `admin.tls`, if the tier needs it.
fn admin_certificate(plan: &TierPlan) -> anyhow::Result<Vec<NewFile>> {
    if !plan.has_admin_tls() {
        return Ok(Vec::new());
    }
    let hosts = plan.instances.iter().map(|instance| instance.host.to_string());
    // For a tunnel.
    let names = hosts.chain([HostAddress::LOOPBACK.to_string(), "localhost".to_owned()]);
    let TrialCertificate { authority, certificate, key } =
        TrialCertificate::for_admin(names.collect(), clock::wall_time())
            .context("cannot make a certificate")?;
    Ok(vec![
        NewFile::secret("admin.key", key),
        NewFile::public("admin.crt", certificate),
        NewFile::public("admin-ca.crt", authority),
    ])
}

fn trial_certificate(args: &InitArgs) -> anyhow::Result<[NewFile; 3]> {
    let mut names: Vec<_> = args.name.iter().cloned().collect();
    names.extend(args.tier.iter().map(HostAddress::to_string));
    if args.tier.is_empty() {
        names.push(HostAddress::LOOPBACK.to_string());
        names.push("localhost".to_owned());
        names.extend(host::dns_name(&System.host_name()).ok().filter(|name| name != "localhost"));
    }
    let TrialCertificate { authority, certificate, key } =
        TrialCertificate::new(names, clock::wall_time()).context("cannot make a certificate")?;
    Ok([
        NewFile::secret("server.key", key),
        NewFile::public("server.crt", certificate),
        NewFile::public("ca.crt", authority),
    ])
}

fn secrets(args: &InitArgs) -> anyhow::Result<Vec<NewFile>> {
    let random = || generate_key().context("cannot make a key");
    let mut files = vec![
        NewFile::secret("gossip.keys", format!("{}\n", random()?.expose())),
        NewFile::secret("admin.token", format!("{}\n", random()?.expose())),
        NewFile::secret("read.token", format!("{}\n", random()?.expose())),
    ];
    if args.acme.is_empty() {
        files.extend(trial_certificate(args)?);
    }
    if args.emqx {
        // The comments name them, and have to pass `check` when they are uncommented.
        files.push(NewFile::secret("probe.password", format!("{}\n", random()?.expose())));
        files.push(NewFile::secret("emqx.token", format!("tidegate:{}\n", random()?.expose())));
    }
    Ok(files)
}
