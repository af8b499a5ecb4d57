//! Configurations of other balancers: whatever they contain, the result is valid TOML, and the same each time.

#![no_main]

use libfuzzer_sys::fuzz_target;
use tidegate_import::{FileAccess, ImportError, import};

/// A folder with one file, which may include itself.
struct Folder<'a>(&'a str);

impl FileAccess for Folder<'_> {
    fn variable(&self, name: &str) -> Option<String> {
        name.starts_with('A').then(|| "1883".to_owned())
    }

    fn read(&self, _: &str) -> Result<String, String> {
        Ok(self.0.to_owned())
    }

    fn exists(&self, path: &str) -> bool {
        path.len().is_multiple_of(2)
    }

    fn list(&self, path: &str) -> Option<Vec<String>> {
        path.ends_with('/').then(|| vec![format!("{path}a.conf")])
    }
}

fuzz_target!(|text: &str| {
    let convert = || import(&["a".to_owned()], &Folder(text));
    let Ok(imported) = convert() else {
        return;
    };
    if let Err(error) = toml::from_str::<toml::Table>(&imported.text) {
        panic!("{error}\n{}", imported.text);
    }
    let todos = imported.text.lines().filter(|line| line.starts_with("# TODO ")).count();
    assert!(todos >= imported.todos, "{todos} of {}", imported.todos);
    assert_eq!(convert(), Ok::<_, ImportError>(imported));
});
