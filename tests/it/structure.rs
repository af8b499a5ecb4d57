//! Rules for the structure of the code that neither the compiler nor clippy checks.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The sources of the program and of the crates with I/O. Cargo holds the layers between them.
const SOURCES: [&str; 7] = [
    "src",
    "crates/api/src",
    "crates/brokers/src",
    "crates/gossip/src",
    "crates/relay/src",
    "crates/runtime/src",
    "crates/tls/src",
];

/// The top modules of the crates that have layers of their own, from the top down. A module imports
/// only those on lower lines.
const LAYERS: [&[&str]; 13] = [
    &["cli"],
    &["app"],
    &["process"],
    &["admin"],
    &["closing", "name_server", "acme"],
    &["running"],
    &["config"],
    &["release"],
    &["listener"],
    &["relay"],
    &["goodbye", "reactor"],
    &["pool", "discovery", "health"],
    &["api_checks"],
];

/// Parts of a folder that import each other, because together they implement one type or one
/// parser. No other cycle is allowed, and these may only shrink.
const CYCLES: [(&str, &[&str]); 7] = [
    ("cli::output", &["cell", "clients"]),
    ("closing", &["closer", "level", "removed_pool", "selection"]),
    ("config", &["context", "key", "parse", "resolve", "table", "value"]),
    ("config::resolve", &["listener", "passthrough", "rules"]),
    ("config::resolve", &["pool", "zones"]),
    (
        "pool",
        &["actor", "claims", "fallback", "handle", "late_answers", "settings", "slot", "turns"],
    ),
    ("relay::forward", &["direction", "gate"]),
];

/// `app` only builds. Whatever makes it longer has a place in a layer below.
const APP_LINES_MAX: usize = 850;

/// A file with more lines of code contains more than one idea.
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

fn is_test_code(path: &Path) -> bool {
    path.to_str().unwrap().contains("test") || path.starts_with("src/simulation")
}

/// The lines of a file without comments and unit tests.
fn production(text: &str) -> impl Iterator<Item = &str> {
    let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    code.lines().map(str::trim).filter(|line| !line.starts_with("//"))
}

/// The folder of a crate, followed by the segments of a path in it.
type ItemPath = Vec<String>;

/// Appends the paths of a use tree such as `a::{b, c::{self, d}}`.
fn expand(prefix: &str, tree: &str, paths: &mut Vec<String>) {
    let Some((head, group)) = tree.split_once('{') else {
        paths.extend(tree.split_whitespace().next().map(|path| format!("{prefix}{path}")));
        return;
    };
    let mut depth = 0;
    let is_separator = |c: char| {
        depth += i32::from(c == '{') - i32::from(c == '}');
        c == ',' && depth == 0
    };
    for branch in group.trim_end().strip_suffix('}').unwrap().split(is_separator) {
        expand(&format!("{prefix}{}", head.trim()), branch, paths);
    }
}

/// What a module imports by `use`. Other crates appear as children of the module.
fn used_items(module: &[String], text: &str) -> Vec<ItemPath> {
    let (mut lines, mut paths) = (production(text), Vec::new());
    while let Some(line) = lines.next() {
        let Some((visibility, tree)) = line.split_once("use ") else { continue };
        if ["", "pub ", "pub(crate) ", "pub(super) "].contains(&visibility) {
            let mut tree = tree.to_owned();
            while !tree.ends_with(';') {
                tree.push_str(lines.next().unwrap());
            }
            expand("", tree.trim_end_matches(';'), &mut paths);
        }
    }
    let resolve = |path: &String| {
        let mut item = module.to_vec();
        for segment in path.split("::") {
            match segment {
                "crate" => item.truncate(1),
                "super" => item.truncate(item.len() - 1),
                "self" => {}
                name => item.push(name.to_owned()),
            }
        }
        item
    };
    paths.iter().map(resolve).collect()
}

/// For each part (file or subfolder) of each folder, the other parts of that folder that it
/// imports.
fn imports_between_parts() -> BTreeMap<ItemPath, BTreeSet<ItemPath>> {
    let mut modules = BTreeMap::new();
    for folder in SOURCES {
        let mut files = Vec::new();
        sources(Path::new(folder), &mut files);
        for (path, text) in files.iter().filter(|(path, _)| !is_test_code(path)) {
            let inside = path.strip_prefix(folder).unwrap().with_extension("");
            let segments = inside.iter().map(|segment| segment.to_str().unwrap());
            let segments = segments.filter(|segment| !["lib", "mod"].contains(segment));
            let module: ItemPath =
                [folder].into_iter().chain(segments).map(str::to_owned).collect();
            let items = used_items(&module, text);
            modules.insert(module, items);
        }
    }
    let mut parts = BTreeMap::<_, BTreeSet<_>>::new();
    for (module, items) in &modules {
        for item in items {
            // A name that is imported through a `mod.rs` counts for the part that defines it.
            let (name, parent) = item.split_last().unwrap();
            let mut of_parent = modules.get(parent).into_iter().flatten();
            let defined =
                of_parent.find(|other| other.starts_with(parent) && other.last() == Some(name));
            let item = defined.filter(|_| !modules.contains_key(item)).unwrap_or(item);
            let shared = module.iter().zip(item).take_while(|(one, other)| one == other).count();
            if let (Some(from), Some(to)) = (module.get(..=shared), item.get(..=shared))
                && modules.contains_key(to)
            {
                parts.entry(from.to_vec()).or_default().insert(to.to_vec());
            }
        }
    }
    parts
}

#[test]
fn the_parts_of_a_folder_import_in_one_direction() {
    let parts = imports_between_parts();
    assert!(parts.len() > 150, "{}", parts.len());
    let reached_from = |start: &ItemPath| {
        let (mut reached, mut next) = (BTreeSet::new(), vec![start.clone()]);
        while let Some(part) = next.pop() {
            let imported = parts.get(&part).into_iter().flatten();
            next.extend(imported.filter(|other| reached.insert(*other)).cloned());
        }
        reached
    };
    let mut wrong = Vec::new();
    for (part, imported) in &parts {
        let (name, folder) = part.split_last().unwrap();
        for other in imported.iter().filter(|other| reached_from(other).contains(part)) {
            let (folder, other) = (folder[1..].join("::"), other.last().unwrap());
            let is_known = CYCLES.iter().any(|(known, cycle)| {
                *known == folder
                    && cycle.contains(&name.as_str())
                    && cycle.contains(&other.as_str())
            });
            if !is_known {
                wrong.push(format!("in {folder}, {name} imports {other}"));
            }
        }
    }
    assert!(wrong.is_empty(), "these imports form cycles: {wrong:#?}");
}

#[test]
fn the_top_modules_of_a_crate_import_what_is_below_them() {
    let layer = |part: &ItemPath| {
        let found = LAYERS.iter().position(|line| line.contains(&part[1].as_str()));
        found.unwrap_or_else(|| panic!("{part:?} is in no layer"))
    };
    let mut parts = imports_between_parts();
    parts.retain(|part, _| {
        part.len() == 2
            && ["src", "crates/brokers/src", "crates/relay/src"].contains(&part[0].as_str())
    });
    assert!(parts.len() > 5, "{parts:?}");
    for (part, imported) in &parts {
        for other in imported {
            assert!(layer(other) > layer(part), "{part:?} imports {other:?}");
        }
    }
}

#[test]
fn app_only_builds() {
    let mut files = Vec::new();
    sources(Path::new("src"), &mut files);
    let app = files.iter().filter(|(path, _)| path.starts_with("src/app"));
    let lines: usize = app.map(|(_, text)| lines_of_code(text)).sum();
    assert!((1..=APP_LINES_MAX).contains(&lines), "{lines}");
    // Each part is given what it needs, and does not find it through the backend of the API.
    files.retain(|(path, _)| !path.starts_with("src/admin/instance") && !is_test_code(path));
    files.retain(|(_, text)| text.contains("InstanceBackend"));
    let paths: BTreeSet<_> = files.iter().map(|(path, _)| path.to_str().unwrap()).collect();
    assert_eq!(paths, ["src/app/assembly.rs", "src/app/control.rs"].into());
}

/// Comments do not count, so that no limit is a reason to leave one out.
fn lines_of_code(text: &str) -> usize {
    text.lines().filter(|line| !line.trim_start().starts_with("//")).count()
}

#[test]
fn every_file_has_a_module_comment_and_is_short() {
    let mut files = Vec::new();
    for folder in ["src", "crates", "tests", "examples", "benches", "fuzz/targets"] {
        sources(Path::new(folder), &mut files);
    }
    for (path, text) in files {
        assert!(text.starts_with("//! "), "{}", path.display());
        let lines = lines_of_code(&text);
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
    for (path, text) in files.iter().filter(|(path, _)| !is_test_code(path)) {
        for found in definition.captures_iter(text) {
            paths.entry(found.get(1).unwrap().as_str()).or_default().push(path);
        }
    }
    assert!(paths.len() > 500, "{}", paths.len());
    paths.retain(|name, paths| paths.len() > 1 && *name != "Settings");
    assert!(paths.is_empty(), "{paths:#?}");
}

/// The fuzz targets test the behaviour of these libraries.
#[test]
fn the_fuzz_targets_have_the_libraries_that_ship() {
    for library in ["rustls", "rustls-webpki", "hickory-proto"] {
        let version = |lock: &str| {
            let text = fs::read_to_string(lock).unwrap();
            let (_, rest) = text.split_once(&format!("name = \"{library}\"\n")).expect(lock);
            rest.lines().next().unwrap().to_owned()
        };
        assert_eq!(version("fuzz/Cargo.lock"), version("Cargo.lock"), "{library}");
    }
}

/// A path from an operator may be a device, a pipe or a huge log. `crates/runtime/src/files.rs`
/// refuses those.
#[test]
fn files_are_read_with_a_limit() {
    let reads = [
        "fs::read(",
        "fs::read_to_string(",
        "File::open(",
        ".read(true)",
        "stdin().read",
        "stdin().l",
    ];
    let exceptions = [
        "crates/runtime/src/files.rs",
        // It is a test.
        "crates/api/src/schema.rs",
        // It opens a folder.
        "src/process/handover/socket_path.rs",
        // It reads the last byte of a regular file.
        "src/process/watch/certificates_lists_tokens.rs",
    ];
    let mut files = Vec::new();
    for folder in SOURCES {
        sources(Path::new(folder), &mut files);
    }
    let is_unlimited =
        |line: &str| reads.iter().any(|read| line.contains(read)) && !line.contains("\"/proc/");
    files.retain(|(path, text)| !is_test_code(path) && production(text).any(is_unlimited));
    let paths: BTreeSet<_> = files.iter().map(|(path, _)| path.to_str().unwrap()).collect();
    assert_eq!(paths, exceptions.into());
}

/// SECURITY.md promises this. The lint alone would accept further exceptions.
#[test]
fn only_two_files_have_unsafe_code() {
    let mut files = Vec::new();
    for folder in ["src", "crates"] {
        sources(Path::new(folder), &mut files);
    }
    let exceptions = files
        .iter()
        .flat_map(|(path, text)| text.matches("unsafe_code").map(move |_| path.to_str().unwrap()));
    let mut exceptions: Vec<_> = exceptions.collect();
    exceptions.sort_unstable();
    assert_eq!(
        exceptions,
        ["crates/relay/src/relay/kernel/info.rs", "crates/runtime/src/allocator.rs"]
    );
}
