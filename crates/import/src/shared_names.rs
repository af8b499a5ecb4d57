//! Finds listeners with several certificates for one server name. tidegate chooses among those by
//! a rule of its own, so a device may get another one than before.
//!
//! A file that cannot be read is skipped, because `tidegate check` then refuses the result.

use crate::conflicts;
use crate::differences::OTHER_CERTIFICATE;
use crate::ledger::is_listed;
use crate::model::DraftConfig;
use crate::sources::FileAccess;
use crate::value::TomlValue;
use std::collections::HashMap;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::Pem;

/// Extensions of the files in a folder that HAProxy does not take for certificates.
const NOT_SERVED: &str = "issuer key ocsp sctl";

/// The paths of a listener's certificates, and its `cert_dir`.
type CertificatePaths = (Vec<String>, Option<String>);

pub(crate) fn report(config: &mut DraftConfig<'_>) {
    let files = config.sources.files();
    // A range of ports has the same files for each of its listeners.
    let mut known: HashMap<CertificatePaths, bool> = HashMap::new();
    for listener in config.listeners_mut() {
        let pairs = conflicts::certificates(&listener.settings);
        let paths = pairs.iter().filter_map(|pair| match pair {
            TomlValue::Table(pair) => pair.get("cert")?.text(),
            _ => None,
        });
        let folder = listener.settings.get("tls.cert_dir").and_then(TomlValue::text);
        let paths = (paths.map(str::to_owned).collect(), folder.map(str::to_owned));
        if *known.entry(paths).or_insert_with_key(|paths| share_a_name(paths, files)) {
            listener.notes.todo(listener.pos, &listener.origin, OTHER_CERTIFICATE);
        }
    }
}

fn share_a_name((paths, folder): &CertificatePaths, files: &dyn FileAccess) -> bool {
    let mut all = folder.as_ref().and_then(|folder| files.list(folder)).unwrap_or_default();
    all.retain(|path| !is_listed(NOT_SERVED, path.rsplit('.').next().unwrap_or_default()));
    all.extend_from_slice(paths);
    let mut owners = HashMap::new();
    for leaf in all.iter().filter_map(|path| leaf(path, files)) {
        let Ok(certificate) = leaf.parse_x509() else { continue };
        let signature = certificate.signature_value.data.to_vec();
        for name in names(&certificate) {
            if *owners.entry(name).or_insert_with(|| signature.clone()) != signature {
                return true;
            }
        }
    }
    false
}

/// The first certificate in a file.
fn leaf(path: &str, files: &dyn FileAccess) -> Option<Pem> {
    let text = files.read(path).ok()?;
    let start = text.find("-----BEGIN CERTIFICATE-----")?;
    Pem::iter_from_buffer(text.get(start..)?.as_bytes()).next()?.ok()
}

/// The host names among the subject alternative names, or else the common name, in lower case.
fn names(certificate: &X509Certificate<'_>) -> Vec<String> {
    let extension = certificate.subject_alternative_name().ok().flatten();
    let alternatives = extension.iter().flat_map(|extension| &extension.value.general_names);
    let mut names: Vec<&str> = alternatives
        .filter_map(|name| if let GeneralName::DNSName(name) = name { Some(*name) } else { None })
        .collect();
    if names.is_empty() {
        names
            .extend(certificate.subject().iter_common_name().filter_map(|name| name.as_str().ok()));
    }
    names.into_iter().map(str::to_ascii_lowercase).collect()
}
