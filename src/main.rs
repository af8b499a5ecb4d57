//! The `tidegate` binary. All code is in the library.

/// Glibc wastes half of a connection's memory (tokio aligns to 128 bytes) and keeps memory after a storm.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    tidegate::set_commit(tidegate_stamp::commit!());
    tidegate::cli::main()
}
