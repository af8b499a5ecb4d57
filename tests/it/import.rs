//! `tidegate import`: configurations of other balancers, each with the expected result beside it,
//! and the command itself.

use crate::support::certs::Folder;
use std::fmt::Write as _;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tidegate::cli::convert;
use tidegate::config::Environment;

pub(crate) const FIXTURES: &str = "tests/fixtures/import";

/// Certificates and keys; `make.sh` there describes them.
const TLS: &str = "tests/fixtures/tls";

/// The folder of the fixtures, and for everything else that they name a file of its kind.
pub(crate) struct Host;

impl Environment for Host {
    fn variable(&self, _: &str) -> Option<String> {
        None
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let own = if path.starts_with(FIXTURES) {
            path.to_owned()
        } else {
            Path::new(FIXTURES).join(path)
        };
        if !path.is_absolute() && own.exists() {
            return std::fs::read(own);
        }
        let is_authority = name.ends_with("-ca.crt") || name == "devices.crt";
        let file = match path.extension().and_then(|extension| extension.to_str()) {
            Some("lst") => return Ok(b"203.0.113.9\n".to_vec()),
            Some("pem") if ["globex.pem", "two.pem"].contains(&name) => {
                let read = |name| std::fs::read(Path::new(TLS).join(name));
                return Ok([read("other.crt")?, read("other.key")?].concat());
            }
            Some("pem") => "combined.pem",
            Some("crt") if is_authority => "clients.crt",
            Some("crt") => "server.crt",
            Some("key") if !name.ends_with(".pem.key") => "server.key",
            Some("crl") => "clients.crl",
            _ => return Err(io::Error::from_raw_os_error(2)),
        };
        std::fs::read(Path::new(TLS).join(file))
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        if folder.is_absolute() {
            return Ok(["server.crt", "server.key"].map(|name| folder.join(name)).into());
        }
        std::fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
    }

    fn host_name(&self) -> String {
        "host-1".to_owned()
    }

    fn is_folder(&self, path: &Path) -> bool {
        path.is_relative() && path.is_dir() || path.ends_with("haproxy/certs")
    }

    /// 1 January 2027, when the certificates are valid.
    fn now(&self) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_798_761_600)
    }

    fn exposed(&self, _: &Path) -> Option<u32> {
        None
    }

    fn is_own_address(&self, _: IpAddr) -> bool {
        false
    }

    fn descriptors_max(&self) -> u64 {
        1_000_000
    }
}

/// Files of other balancers. A folder is one configuration.
pub(crate) fn fixtures() -> Vec<PathBuf> {
    let entries = std::fs::read_dir(FIXTURES).unwrap().map(|entry| entry.unwrap().path());
    let is_source = |path: &PathBuf| {
        let extension = path.extension().and_then(|extension| extension.to_str());
        path.is_dir() || matches!(extension, Some("cfg" | "conf" | "yaml" | "json"))
    };
    let mut files: Vec<_> = entries.filter(is_source).collect();
    files.sort();
    files
}

#[test]
fn published_configurations_are_converted_and_accepted() {
    let files = fixtures();
    assert!(files.len() >= 30, "{} files", files.len());
    for file in files {
        let name = file.to_str().unwrap();
        let converted = convert(&[name.to_owned()], Path::new(""), true, &Host)
            .unwrap_or_else(|error| panic!("{error}"));
        let mut printed = converted.imported.text;
        for list in converted.imported.lists {
            write!(printed, "\n==> {} <==\n{}", list.name, list.text).unwrap();
        }
        match converted.checked {
            Ok(loaded) => {
                for warning in &loaded.warnings {
                    writeln!(printed, "\nwarning: {warning}").unwrap();
                }
            }
            // All of its listeners are commented out.
            Err(errors)
                if !printed.contains("\n[[listeners]]")
                    && !converted.imported.closed.is_empty() =>
            {
                writeln!(printed, "\nerror: {errors}").unwrap();
            }
            Err(errors) => panic!("{printed}\n{errors}"),
        }
        assert!(!printed.contains("hunter2"), "{name} shows a password");
        let expected = PathBuf::from(format!("{name}.expected"));
        if std::env::var_os("UPDATE").is_some() {
            std::fs::write(&expected, &printed).unwrap();
        }
        let expected = std::fs::read_to_string(&expected).unwrap_or_default();
        assert!(printed == expected, "{name}\n{printed}\nexpected:\n{expected}");
    }
}

fn run(folder: &Folder, args: &[&str]) -> (Option<i32>, String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    command.arg("import").args(args).current_dir(folder.path());
    let Output { status, stdout, stderr } = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (status.code(), text(stdout), text(stderr))
}

const PLAIN: &str = "listen mqtt\n bind 127.0.0.1:1883\n server a 127.0.0.2:1883\n";

#[test]
fn the_exit_code_is_that_of_check_and_the_result_is_printed_in_any_case() {
    let folder = Folder::new();
    folder.write("good.cfg", PLAIN);
    let (code, text, errors) = run(&folder, &["good.cfg"]);
    assert_eq!((code, &*errors), (Some(0), "tidegate.toml: ok: 1 listener, 1 pool\n"));
    folder.write("tidegate.toml", &text);
    let mut check = Command::new(env!("CARGO_BIN_EXE_tidegate"));
    check.args(["check", "tidegate.toml"]).current_dir(folder.path());
    assert!(check.status().unwrap().success(), "{text}");

    folder.write(
        "certificate.cfg",
        &PLAIN.replace(":1883\n server", ":1883 ssl crt gone.pem\n server"),
    );
    let (code, text, errors) = run(&folder, &["certificate.cfg"]);
    assert_eq!(code, Some(64), "{errors}");
    assert!(text.contains("[[listeners]]"), "{text}");
    assert!(
        errors.contains("cannot read gone.pem") && errors.contains("printed all the same"),
        "{errors}"
    );
}

#[test]
fn a_listener_with_an_inexact_rule_is_commented_out_and_named() {
    let folder = Folder::new();
    let guarded = "listen guarded\n bind 127.0.0.1:1884 interface eth1\n server a 127.0.0.2:1883\n";
    folder.write("haproxy.cfg", &format!("{PLAIN}{guarded}"));
    let (code, text, errors) = run(&folder, &["haproxy.cfg"]);
    assert_eq!(code, Some(64), "{errors}");
    let named = "listener guarded (127.0.0.1:1884) is commented out: haproxy.cfg:5: interface: ";
    assert!(errors.starts_with(named), "{errors}");
    assert!(
        text.contains("\nbind = \"127.0.0.1:1883\"")
            && text.contains("\n#bind = \"127.0.0.1:1884\""),
        "{text}"
    );
}

#[test]
fn address_lists_are_written_on_request_and_never_overwritten() {
    let folder = Folder::new();
    let rule = " bind 127.0.0.1:1883\n tcp-request connection reject unless { src 10.0.0.0/8 }\n";
    folder.write("haproxy.cfg", &PLAIN.replace(" bind 127.0.0.1:1883\n", rule));
    let (code, _, errors) = run(&folder, &["haproxy.cfg"]);
    assert_eq!(code, Some(64));
    assert!(errors.contains("--lists FOLDER"), "{errors}");
    let (code, text, errors) = run(&folder, &["haproxy.cfg", "--lists", "."]);
    assert_eq!(code, Some(0), "{errors}");
    assert!(text.contains("only_file = \"mqtt.only.cidr\""), "{text}");
    assert!(!text.contains("allow_file"), "{text}");
    let path = folder.path().join("mqtt.only.cidr");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "10.0.0.0/8\n");
    std::fs::write(&path, "10.0.0.0/9\n").unwrap();
    let (code, _, errors) = run(&folder, &["haproxy.cfg", "--lists", "."]);
    assert_eq!(code, Some(1));
    assert!(errors.contains("exists with other addresses"), "{errors}");
    assert_eq!(std::fs::read_to_string(&path).unwrap(), "10.0.0.0/9\n");
}

/// Imports one configuration in the forms in which editors and shells save it.
#[test]
fn encodings_and_line_ends_make_no_difference() {
    let folder = Folder::new();
    folder.write("plain.cfg", PLAIN);
    let expected = run(&folder, &["plain.cfg"]).1.replace("plain.cfg", "FILE");
    let utf16 = |first: u16, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
        std::iter::once(first).chain(PLAIN.encode_utf16()).flat_map(bytes).collect()
    };
    for (name, content) in [
        ("crlf.cfg", PLAIN.replace('\n', "\r\n").into_bytes()),
        ("cr.cfg", PLAIN.replace('\n', "\r").into_bytes()),
        ("mark.cfg", format!("\u{feff}{PLAIN}").into_bytes()),
        ("little.cfg", utf16(0xfeff, u16::to_le_bytes)),
        ("big.cfg", utf16(0xfeff, u16::to_be_bytes)),
        ("tabs.cfg", PLAIN.replace(' ', "\t").into_bytes()),
        ("end.cfg", PLAIN.trim_end().as_bytes().to_vec()),
        ("latin.cfg", [PLAIN.as_bytes(), b"# f\xfcr alle\n"].concat()),
    ] {
        std::fs::write(folder.path().join(name), content).unwrap();
        let (code, text, errors) = run(&folder, &[name]);
        assert_eq!(code, Some(0), "{name}: {errors}");
        assert_eq!(text.replace(name, "FILE"), expected, "{name}");
    }
}

#[test]
fn input_that_is_not_a_configuration_is_named_in_the_error() {
    let folder = Folder::new();
    std::fs::create_dir(folder.path().join("empty")).unwrap();
    folder.write("notes.txt", "Dear all,\n");
    folder.write("open.conf", "stream {\n  server {\n    listen 1883;\n");
    folder.write("quote.cfg", "global\n log 'a\n");
    folder.write("other.yaml", "services:\n  emqx:\n    image: emqx\n");
    std::fs::write(folder.path().join("program"), b"\x7fELF\x02\x01\x01\0\0\0\0\0\xff").unwrap();
    for (name, expected) in [
        ("none.cfg", "none.cfg: No such file"),
        ("empty", "empty: a directory without"),
        ("notes.txt", "notes.txt: not recognised"),
        ("open.conf", "open.conf:2: a { without }"),
        ("quote.cfg", "quote.cfg:2: a single quote without an end"),
        ("other.yaml", "other.yaml: not recognised"),
        ("program", "program: not text in UTF-8"),
    ] {
        let (code, text, errors) = run(&folder, &[name]);
        assert_eq!((code, &*text), (Some(64), ""), "{name}: {errors}");
        assert!(errors.starts_with(expected), "{errors}");
    }
}

#[test]
fn a_virtual_address_and_a_limit_beside_strict_affinity_get_their_advice() {
    let folder = Folder::new();
    let sticky = "stick-table type ip size 1k\n stick on src";
    let limited = "server small 10.0.0.9:1883 maxconn 20";
    for (lines, advice, is_given) in [
        ("bind 192.0.2.100:1884 transparent", "ip_nonlocal_bind", true),
        (&format!("{sticky}\n {limited}"), "even if others have room", true),
        (sticky, "even if others have room", false),
        (limited, "even if others have room", false),
    ] {
        folder.write("haproxy.cfg", &format!("{PLAIN} {lines}\n"));
        let text = run(&folder, &["haproxy.cfg"]).1.replace('#', "");
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        assert_eq!(words.contains(advice), is_given, "{text}");
    }
}

#[test]
fn an_inspect_delay_of_zero_is_no_timeout() {
    let folder = Folder::new();
    let preface_timeout = |delay: &str| {
        folder.write("haproxy.cfg", &format!("{PLAIN} tcp-request inspect-delay {delay}\n"));
        let text = run(&folder, &["haproxy.cfg"]).1;
        text.lines().find(|line| line.starts_with("preface_timeout")).map(str::to_owned)
    };
    assert_eq!(preface_timeout("7s").as_deref(), Some("preface_timeout = \"7s\""));
    assert_eq!(preface_timeout("0"), None);
}

#[test]
#[ignore = "long: the release gate runs it"]
fn ten_megabytes_are_read_in_seconds() {
    let folder = Folder::new();
    let mut text = PLAIN.to_owned();
    let mut number = 0_u32;
    while text.len() < 10 << 20 {
        let [_, b, c, d] = number.to_be_bytes();
        writeln!(text, " server s{number} 10.{b}.{c}.{d}:1883 check weight 10").unwrap();
        number += 1;
    }
    folder.write("haproxy.cfg", &text);
    // CPU time, which a busy machine does not stretch.
    let mut command = crate::running::binary_after("ulimit -t 60");
    command.args(["import", "haproxy.cfg"]);
    let output = command.current_dir(folder.path()).output().unwrap();
    let errors = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(64), "{errors}");
    assert!(errors.contains("larger than 1MiB"), "{errors}");
    assert!(output.stdout.len() > 1 << 20);
}
