//! Logging with the released targets, such as `tidegate::health::checker`.
//!
//! Operators filter by a line's target, and `tracing` takes it from the path of the module, which
//! begins with the crate's name. So the crates below the program do not depend on `tracing`. They
//! log with the macros here, which name the module as a part of `tidegate`.

/// The released path of each crate's root.
const ROOTS: [(&str, &str); 6] = [
    ("tidegate_api", "tidegate::api"),
    ("tidegate_brokers", "tidegate"),
    ("tidegate_gossip", "tidegate::cluster"),
    ("tidegate_relay", "tidegate"),
    ("tidegate_runtime", "tidegate"),
    ("tidegate_tls", "tidegate::tls"),
];

const TARGET_BYTES_MAX: usize = 96;

/// The target of a module. It is computed by the compiler, because `tracing` needs a constant.
#[derive(Debug)]
pub struct LogTarget {
    bytes: [u8; TARGET_BYTES_MAX],
    length: usize,
}

impl LogTarget {
    /// `module` is from `module_path!`.
    ///
    /// # Panics
    /// If the crate is not in the list, which fails the build.
    pub const fn of(module: &str) -> Self {
        let module = module.as_bytes();
        let mut at = 0;
        loop {
            let (name, root) = ROOTS[at];
            if let Some(rest) = strip_prefix(module, name.as_bytes()) {
                let mut bytes = [0; TARGET_BYTES_MAX];
                let (first, behind) = bytes.split_at_mut(root.len());
                first.copy_from_slice(root.as_bytes());
                behind.split_at_mut(rest.len()).0.copy_from_slice(rest);
                return Self { bytes, length: root.len() + rest.len() };
            }
            at += 1;
        }
    }

    /// The text.
    pub const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.length).0) {
            Ok(text) => text,
            Err(_) => unreachable!(),
        }
    }
}

/// `bytes` without `prefix`, like `strip_prefix` of slices, which is not `const`.
const fn strip_prefix<'a>(mut bytes: &'a [u8], mut prefix: &[u8]) -> Option<&'a [u8]> {
    while let [wanted, more @ ..] = prefix {
        match bytes {
            [first, rest @ ..] if *first == *wanted => bytes = rest,
            _ => return None,
        }
        prefix = more;
    }
    Some(bytes)
}

/// Logs with a macro of `tracing`, and with the released target of the calling module unless one is
/// named.
#[doc(hidden)]
#[macro_export]
macro_rules! log_event {
    ($level:ident, target: $($event:tt)+) => {
        $crate::log::tracing::$level!(target: $($event)+)
    };
    ($level:ident, $($event:tt)+) => {{
        const TARGET: &$crate::log::LogTarget = &$crate::log::LogTarget::of(module_path!());
        $crate::log::tracing::$level!(target: TARGET.as_str(), $($event)+)
    }};
}

/// Like `tracing::error`, with the released target.
#[macro_export]
macro_rules! error {
    ($($event:tt)+) => { $crate::log_event!(error, $($event)+) };
}

/// Like `tracing::warn`, with the released target.
#[macro_export]
macro_rules! warn {
    ($($event:tt)+) => { $crate::log_event!(warn, $($event)+) };
}

/// Like `tracing::info`, with the released target.
#[macro_export]
macro_rules! info {
    ($($event:tt)+) => { $crate::log_event!(info, $($event)+) };
}

/// Like `tracing::debug`, with the released target.
#[macro_export]
macro_rules! debug {
    ($($event:tt)+) => { $crate::log_event!(debug, $($event)+) };
}

/// Like `tracing::trace`, with the released target.
#[macro_export]
macro_rules! trace {
    ($($event:tt)+) => { $crate::log_event!(trace, $($event)+) };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_has_its_released_path() {
        for (module, target) in [
            ("tidegate_brokers::health::checker", "tidegate::health::checker"),
            ("tidegate_gossip::core", "tidegate::cluster::core"),
            ("tidegate_relay::relay::event_loop", "tidegate::relay::event_loop"),
            ("tidegate_runtime::orders", "tidegate::orders"),
            ("tidegate_tls", "tidegate::tls"),
        ] {
            assert_eq!(LogTarget::of(module).as_str(), target);
        }
    }
}
