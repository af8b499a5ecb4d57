//! Writes a new file completely or not at all, readable by its owner alone.

use anyhow::{Context as _, bail};
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

/// Fails if the file exists, unless it may be replaced. Also called before the work, so that the
/// command fails early.
pub(super) fn may_write(path: &Path, replaces: bool) -> anyhow::Result<()> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error).with_context(|| format!("cannot write {}", path.display())),
        // A device or a pipe would be replaced by a file.
        Ok(metadata) if !metadata.is_file() => {
            bail!("{} is not a file; - writes to stdout", path.display())
        }
        Ok(_) if !replaces => bail!("{} exists; --force replaces it", path.display()),
        Ok(_) => Ok(()),
    }
}

pub(super) fn write(path: &Path, content: &[u8], replaces: bool) -> anyhow::Result<()> {
    may_write(path, replaces)?;
    tidegate_runtime::files::write_private(path, content, replaces)
        .with_context(|| format!("cannot write {}; nothing was written", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn a_file_is_new_private_and_whole() {
        let folder = std::env::temp_dir().join(format!("tidegate-report-{}", std::process::id()));
        fs::create_dir(&folder).unwrap();
        let path = folder.join("report.json");
        write(&path, b"first", false).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        let error = write(&path, b"second", false).unwrap_err();
        assert!(format!("{error:#}").contains("--force"), "{error:#}");
        assert_eq!(fs::read(&path).unwrap(), b"first");
        write(&path, b"second", true).unwrap();
        assert_eq!(fs::read(&path).unwrap(), b"second");
        assert!(write(&folder, b"x", true).is_err());
        assert!(write(&folder.join("no/such"), b"x", true).is_err());
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 1, "nothing is left over");
        fs::remove_dir_all(folder).unwrap();
    }
}
