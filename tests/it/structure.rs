//! Rules for the structure of the code that neither the compiler nor clippy checks.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// Modules of the package from the top down. Each may import those on lower lines, but none on its own.
const LAYERS: [&[&str]; 12] = [
    &["app", "cli"],
    &["process"],
    &["admin"],
    &["closing"],
    &["running"],
    &["config"],
    &["listener", "relay"],
    &["wills"],
    &["pool", "cluster", "discovery", "health", "tls"],
    &["api"],
    &["dual_stack", "faults", "local_addresses", "log", "metrics", "orders"],
    &[
        "client_class",
        "clock",
        "close_reason",
        "encoding",
        "error_chain",
        "reactor",
        "release",
        "secret",
        "tasks",
        "units",
    ],
];

/// Allowed imports within a line: a listener passes accepted sockets on, and the command `run` builds the application.
const SIDEWAYS: [(&str, &str); 2] = [("listener", "relay"), ("cli", "app")];

/// A longer file contains more than one idea.
const LINES_MAX: usize = 600;

fn sources(folder: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.push((path, text));
        }
    }
}

fn layer(module: &str) -> Option<usize> {
    LAYERS.iter().position(|line| line.contains(&module))
}

/// Other modules of the package that production code imports.
fn imports(text: &str) -> impl Iterator<Item = &str> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    lines.flat_map(|line| {
        line.split("crate::")
            .skip(1)
            .filter_map(|rest| rest.split(|c: char| !c.is_alphanumeric() && c != '_').next())
    })
}

#[test]
fn modules_import_what_is_below_them() {
    let mut files = Vec::new();
    sources(Path::new("src"), &mut files);
    assert!(files.len() > 100, "{}", files.len());
    let mut wrong = Vec::new();
    for (path, text) in &files {
        let name = path.to_str().unwrap();
        let module = path.iter().nth(1).unwrap().to_str().unwrap();
        let module = module.trim_end_matches(".rs");
        if ["lib", "main"].contains(&module) || name.contains("test") {
            continue;
        }
        let own = layer(module).unwrap_or_else(|| panic!("{name} is in no layer"));
        for other in imports(text).filter(|other| *other != module) {
            let is_below = layer(other).is_none_or(|other| other > own);
            if !is_below && !SIDEWAYS.contains(&(module, other)) {
                wrong.push(format!("{name} imports {other}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_file_has_a_module_comment_and_is_short() {
    let mut files = Vec::new();
    for folder in ["src", "crates", "tests", "examples", "benches", "fuzz/targets"] {
        sources(Path::new(folder), &mut files);
    }
    for (path, text) in files {
        assert!(text.starts_with("//! "), "{}", path.display());
        let lines = text.lines().count();
        let is_test = path.starts_with("tests");
        assert!(is_test || lines <= LINES_MAX, "{}: {lines} lines", path.display());
    }
}

/// One noun has one meaning. Only `Settings` is named by its module, as in `pool::Settings`.
#[test]
fn types_that_other_modules_see_have_names_of_their_own() {
    let mut files = Vec::new();
    for folder in ["src", "crates"] {
        sources(Path::new(folder), &mut files);
    }
    let definition =
        regex_lite::Regex::new(r"(?m)^pub\S* (?:struct|enum|trait|type) (\w+)").unwrap();
    let mut paths = BTreeMap::<&str, Vec<&Path>>::new();
    for (path, text) in files.iter().filter(|(path, _)| !path.to_str().unwrap().contains("test")) {
        for found in definition.captures_iter(text) {
            paths.entry(found.get(1).unwrap().as_str()).or_default().push(path);
        }
    }
    assert!(paths.len() > 500, "{}", paths.len());
    paths.retain(|name, paths| paths.len() > 1 && *name != "Settings");
    assert!(paths.is_empty(), "{paths:#?}");
}

/// The fuzz target tests the behaviour of this rustls version.
#[test]
fn the_fuzz_target_has_the_rustls_that_ships() {
    let version = |lock: &str| {
        let text = fs::read_to_string(lock).unwrap();
        let (_, rest) = text.split_once("name = \"rustls\"\n").expect(lock);
        rest.lines().next().unwrap().to_owned()
    };
    assert_eq!(version("fuzz/Cargo.lock"), version("Cargo.lock"));
}
