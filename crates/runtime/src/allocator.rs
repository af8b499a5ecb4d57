//! Returns the memory that a thread keeps for reuse, so that the process shrinks after a storm.
//!
//! jemalloc caches freed blocks for each thread, and trims that cache only while the thread
//! allocates. Each cached block keeps a slab of up to 28 KiB resident. So many workers that have
//! become idle would keep nearly all the memory of their last clients.

#![cfg_attr(
    feature = "jemalloc",
    expect(unsafe_code, reason = "jemalloc and the kernel have no safe way for these")
)]

/// The options of jemalloc. They are here because `cargo install --git` ignores
/// `.cargo/config.toml`.
///
/// - `calloc_madvise_threshold`: the kernel zeroes large buffers, so that their unused pages cost
///   nothing. jemalloc would write to all 512 KiB of each worker's read buffers.
/// - `slab_sizes`: small blocks get slabs of one page, because the records of the last closed
///   connections keep their slabs resident.
/// - `tcache_gc_incr_bytes`: by default, a thread trims its cache after every few connects.
#[cfg(feature = "jemalloc")]
#[used]
// SAFETY: jemalloc defines this symbol weakly, as a pointer to a string that ends with a NUL.
#[unsafe(export_name = "malloc_conf")]
static OPTIONS: &[u8; 79] =
    b"calloc_madvise_threshold:65536,slab_sizes:1-512:1,tcache_gc_incr_bytes:1048576\0";

/// Frees this thread's read and write buffers and its spare stack, and empties its cache.
/// jemalloc's background threads then give the pages back to the kernel within ten seconds.
#[cfg(feature = "jemalloc")]
pub fn release_thread_memory() {
    use std::ptr::null_mut;

    // New buffers take no memory until they are written.
    drop(tidegate_wire::buffers::with_scratch(std::mem::take));
    let command = c"thread.tcache.flush";
    // SAFETY: The name ends with a NUL, and the command neither reads nor writes a value, so
    // jemalloc(3) requires null pointers. It fails only if the cache is turned off.
    unsafe { tikv_jemalloc_sys::mallctl(command.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    // With larger pages, it would touch more of the stack than it could return.
    if procfs::page_size() == 4096 {
        release_stack();
    }
}

/// Gives the pages below the caller's frame back to the kernel. A TLS handshake leaves about 28 KiB
/// of them resident, which is 2.7 MB with 96 workers.
#[cfg(feature = "jemalloc")]
#[inline(never)]
fn release_stack() {
    use nix::libc::{MADV_DONTNEED, madvise};

    /// Its size is a multiple of every page size, so the kernel does not round it up.
    #[repr(align(4096))]
    struct Pages {
        _bytes: [u8; 64 * 1024],
    }

    let mut pages = std::mem::MaybeUninit::<Pages>::uninit();
    // SAFETY: The range is a local variable that nothing reads.
    unsafe { madvise(pages.as_mut_ptr().cast(), size_of::<Pages>(), MADV_DONTNEED) };
}

/// Does nothing: the system's allocator would keep the pages, and may touch all of a new buffer.
#[cfg(not(feature = "jemalloc"))]
pub const fn release_thread_memory() {}
