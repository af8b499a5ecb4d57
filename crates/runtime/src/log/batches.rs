//! Writes the lines of the log in batches. Waking the log's thread and a `write` for each line cost
//! a fifth as much as the connection.

use crate::encoding::terminal_safe;
use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

/// A pipe does not mix writes up to this size (`PIPE_BUF`) with those of another process, such as
/// the old one in an upgrade.
const BATCH_BYTES_MAX: usize = 4096;

/// After a batch, further lines gather for this long. A line after a quiet time is written at once.
const PAUSE: Duration = Duration::from_millis(50);

/// A writer that gathers lines and writes them in batches. It relies on the log's thread, which
/// passes whole lines and flushes when its queue is empty.
pub(super) struct Batches<W> {
    output: W,
    lines: Vec<u8>,
    /// Counts the lines that the output refuses, as on a full disk.
    refused: Arc<AtomicUsize>,
}

impl<W: Write> Batches<W> {
    pub(super) const fn new(output: W, refused: Arc<AtomicUsize>) -> Self {
        Self { output, lines: Vec::new(), refused }
    }

    fn write_lines(&mut self) -> io::Result<()> {
        let written = self.output.write_all(&self.lines).and_then(|()| self.output.flush());
        if written.is_err() {
            let lines = self.lines.split_inclusive(|byte| *byte == b'\n');
            self.refused.fetch_add(lines.count(), Relaxed);
        }
        self.lines.clear();
        written
    }
}

impl<W: Write> Write for Batches<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        // A client chooses some texts of a line, and an operator may read it in a terminal.
        let is_plain = line.is_ascii() && !line.contains(&0x7f);
        let escaped = (!is_plain).then(|| terminal_safe(&String::from_utf8_lossy(line)));
        let safe = escaped.as_ref().map_or(line, String::as_bytes);
        let is_full = self.lines.len() + safe.len() > BATCH_BYTES_MAX;
        let written = if is_full { self.write_lines() } else { Ok(()) };
        self.lines.extend_from_slice(safe);
        written.map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.lines.is_empty() {
            return Ok(());
        }
        let written = self.write_lines();
        // Let further lines gather. While the log's thread sleeps here, and does not wait on its
        // queue, no worker has to wake it for a line.
        #[expect(clippy::disallowed_methods, reason = "the log's own thread")]
        std::thread::sleep(PAUSE);
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn characters_that_json_allows_and_a_terminal_obeys_are_escaped() {
        let mut batches = Batches::new(Vec::new(), Arc::default());
        batches.write_all("{\"id\":\"\u{7f}\u{9b}\u{fc}\"}\n".as_bytes()).unwrap();
        assert_eq!(batches.lines, "{\"id\":\"\\u007f\\u009b\u{fc}\"}\n".as_bytes());
    }

    struct Writes(Vec<Vec<u8>>);

    impl Write for Writes {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.push(bytes.to_vec());
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn a_write_has_as_many_whole_lines_as_a_pipe_keeps_together() {
        let mut batches = Batches::new(Writes(Vec::new()), Arc::default());
        for length in [2000, 2096, 1, 5000, 300, 300] {
            batches.write_all(&vec![b'x'; length]).unwrap();
        }
        batches.flush().unwrap();
        let lengths: Vec<_> = batches.output.0.iter().map(Vec::len).collect();
        assert_eq!(lengths, [4096, 1, 5000, 600]);
    }

    #[test]
    fn lines_that_a_full_disk_refuses_are_counted() {
        let mut disk = [0; 4];
        let mut batches = Batches::new(disk.as_mut_slice(), Arc::default());
        batches.write_all(b"one\n").unwrap();
        batches.write_lines().unwrap();
        batches.write_all(b"two\n").unwrap();
        batches.write_all(b"three\n").unwrap();
        assert!(batches.write_lines().is_err());
        assert_eq!(batches.refused.load(Relaxed), 2);
    }
}
