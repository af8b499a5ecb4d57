//! Whether an instance has the local ports to move the clients of some brokers to the others.
//!
//! Each instance is judged alone, because a client may well come back to the one that closed it.
//! All ports count, also where half of them are slow: those delay a client, but do not lock it out.
//!
//! The ports of closed connections, of other programs and of an old process are not seen.

/// The ports of one instance towards one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PortUsage {
    /// The instance's connections to the broker.
    pub used: u32,
    /// The ports of all its source addresses.
    pub all: u32,
}

/// More clients would move than there are ports for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortShortage {
    /// The clients that would move.
    pub needed: u64,
    /// The free ports towards the brokers that take them.
    pub free: u64,
}

/// Whether any instance of a tier with so many connections can have a shortage. `ports` is the
/// range of this one. Another may have half of that: Linux's default range is just over half of the
/// one that we advise.
pub fn may_lack_ports(connections: u64, ports: u32) -> bool {
    connections > u64::from(ports / 2)
}

/// `None`: the ports suffice, or no broker is `taking` clients, for which more ports are no cure.
pub fn port_shortage(
    emptied: impl IntoIterator<Item = PortUsage>,
    taking: impl IntoIterator<Item = PortUsage>,
) -> Option<PortShortage> {
    let needed = emptied.into_iter().map(|ports| u64::from(ports.used)).sum();
    let free = taking.into_iter().map(|ports| u64::from(ports.all.saturating_sub(ports.used)));
    let free = free.reduce(u64::saturating_add)?;
    (free < needed).then_some(PortShortage { needed, free })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_that_moves_needs_a_free_port() {
        let usage = |used: &u32| PortUsage { used: *used, all: 300 };
        for (emptied, taking, expected) in [
            (&[200][..], &[200, 200][..], None),
            (&[201], &[200, 200], Some((201, 200))),
            (&[110, 110], &[110], Some((220, 190))),
            // The range was narrowed under the connections.
            (&[50], &[400, 250], None),
            (&[0], &[300], None),
            (&[50], &[], None),
        ] {
            let found = port_shortage(emptied.iter().map(usage), taking.iter().map(usage));
            assert_eq!(found, expected.map(|(needed, free)| PortShortage { needed, free }));
        }
    }

    #[test]
    fn a_tier_that_fits_into_the_default_range_of_one_broker_lacks_no_ports() {
        assert!(!may_lack_ports(14_000, 28_232));
        assert!(may_lack_ports(28_233, 55_295));
    }
}
