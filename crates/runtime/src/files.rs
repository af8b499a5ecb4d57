//! Reads a file with a limit, so that a log, a device or a pipe that was named by mistake neither
//! fills the memory nor blocks for ever. Also writes a file atomically.
//!
//! All files but those of `/proc` are read here; `tests/it/structure.rs` checks that.
//! docs/install.md lists the limits.

use crate::units::format_size;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::fs::{FileTypeExt as _, OpenOptionsExt as _};
use std::path::Path;

/// The limit of most files, in bytes. A bundle of several hundred CA certificates fits four times.
pub const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// The limit of lists: enough for two million IPv4 networks, or a million revoked certificates.
pub const LIST_BYTES_MAX: u64 = 64 * FILE_BYTES_MAX;

/// How long a named pipe or a device may be silent. Its writer may have been started just after
/// this process.
const SILENCE_MAX: Timespec = Timespec { tv_sec: 2, tv_nsec: 0 };

/// The content of a file.
///
/// # Errors
/// Also if it has more than `bytes_max`, or is a pipe or a device that sends nothing. The message
/// does not name the path.
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    // Without the first flag, opening a pipe blocks until it has a writer.
    let flags = nix::libc::O_NONBLOCK | nix::libc::O_NOCTTY;
    let file = File::options().read(true).custom_flags(flags).open(path)?;
    let about = file.metadata()?;
    if about.is_file() && about.len() > bytes_max {
        return Err(too_large(bytes_max));
    }
    let silence_max = (!is_from_caller(path)).then_some(&SILENCE_MAX);
    // The kernel's own files report no length, and an empty vector would take five reads to grow to
    // theirs. A long list would be copied each time that the vector grows.
    let expected = usize::try_from(about.len().min(bytes_max)).unwrap_or(0);
    let mut content = Vec::with_capacity(expected.max(4096));
    let mut limited = (&file).take(bytes_max + 1);
    loop {
        if !about.is_file() {
            wait_for_data(&file, silence_max)?;
        }
        match limited.read_to_end(&mut content) {
            Ok(_) => break,
            Err(error) if error.kind() == ErrorKind::WouldBlock && !about.is_file() => {}
            Err(error) => return Err(error),
        }
    }
    if content.len() as u64 > bytes_max {
        return Err(too_large(bytes_max));
    }
    // A reload would otherwise replace a deny list from a pipe by an empty one.
    if content.is_empty() && about.file_type().is_fifo() {
        return Err(io::Error::other("an empty pipe; a pipe can be read only once"));
    }
    Ok(content)
}

/// The error for content above a limit.
pub fn too_large(bytes_max: u64) -> io::Error {
    io::Error::new(ErrorKind::FileTooLarge, format!("larger than {}", format_size(bytes_max)))
}

/// Whether this is a pipe or a device, whose content cannot be read again.
pub fn is_stream(path: &Path) -> bool {
    path.metadata().is_ok_and(|about| !about.is_file() && !about.is_dir())
}

/// Whether this is standard input, the terminal, or what a shell makes of `<(...)`. These may wait
/// for a person who types a password.
pub fn is_from_caller(path: &Path) -> bool {
    ["/dev/stdin", "/dev/tty", "/dev/fd", "/proc/self/fd"].iter().any(|own| path.starts_with(own))
}

fn wait_for_data(file: &File, silence_max: Option<&Timespec>) -> io::Result<()> {
    let mut files = [PollFd::new(file, PollFlags::IN)];
    if rustix::io::retry_on_intr(|| poll(&mut files, silence_max))? == 0 {
        let message = format!("a pipe or a device that sent nothing for {} s", SILENCE_MAX.tv_sec);
        return Err(io::Error::new(ErrorKind::TimedOut, message));
    }
    Ok(())
}

/// Writes a file completely or not at all, with mode 0600. Unless it `replaces`, an existing file
/// is an error.
pub fn write_private(path: &Path, content: &[u8], replaces: bool) -> io::Result<()> {
    // In the same folder, because a file cannot be renamed to another disk.
    let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
    file.as_file_mut().write_all(content)?;
    // Without this, a power failure can leave an empty file. Some file systems also report a full
    // disk only here.
    file.as_file().sync_all()?;
    if replaces { file.persist(path) } else { file.persist_noclobber(path) }?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd as _;
    use std::path::PathBuf;

    fn temporary(name: &str) -> PathBuf {
        std::env::temp_dir().join(format!("tidegate-{name}-{}", std::process::id()))
    }

    fn outcome(path: &Path, bytes_max: u64) -> Result<usize, String> {
        read(path, bytes_max).map(|content| content.len()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_or_a_device_is_read_up_to_the_limit() {
        let path = temporary("large");
        let refused = Err("larger than 1KiB".to_owned());
        for (bytes, expected) in [(0, &Ok(0)), (1024, &Ok(1024)), (1025, &refused)] {
            File::create(&path).unwrap().set_len(bytes).unwrap();
            assert_eq!(outcome(&path, 1024), *expected);
        }
        assert!(!is_stream(&path));
        std::fs::remove_file(path).unwrap();
        assert_eq!(outcome(Path::new("/dev/zero"), 1024), refused);
        assert_eq!(outcome(Path::new("/dev/null"), 1024), Ok(0));
    }

    #[test]
    fn a_named_pipe_without_a_writer_is_refused() {
        let path = temporary("pipe");
        assert!(std::process::Command::new("mkfifo").arg(&path).status().unwrap().success());
        let (found, is_stream) = (outcome(&path, 1024), is_stream(&path));
        std::fs::remove_file(path).unwrap();
        assert_eq!(found.unwrap_err(), "a pipe or a device that sent nothing for 2 s");
        assert!(is_stream);
    }

    #[test]
    fn a_pipe_of_the_caller_is_read_to_its_end_and_only_once() {
        let (reader, mut writer) = io::pipe().unwrap();
        let path = PathBuf::from(format!("/dev/fd/{}", reader.as_raw_fd()));
        // More than a pipe holds, so the reader has to wait in between.
        let writing = std::thread::spawn(move || writer.write_all(&vec![b'a'; 500_000]));
        assert_eq!(outcome(&path, FILE_BYTES_MAX), Ok(500_000));
        writing.join().unwrap().unwrap();
        assert!(outcome(&path, FILE_BYTES_MAX).unwrap_err().contains("only once"));
    }
}
