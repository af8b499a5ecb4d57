//! The better of two random endpoints: avoids herds without ranks or records.

use super::row::Row;

/// Two eligible endpoints by reservoir sampling, then the one with fewer connections per weight.
pub(super) fn choose(rows: &[Row], precedence: u32, rng: &mut fastrand::Rng) -> Option<usize> {
    let mut sample = [0_usize; 2];
    let mut seen = 0_usize;
    for (index, _) in rows.iter().enumerate().filter(|(_, row)| row.belongs(precedence)) {
        let slot = if seen < sample.len() { seen } else { rng.usize(..=seen) };
        if let Some(slot) = sample.get_mut(slot) {
            *slot = index;
        }
        seen += 1;
    }
    match seen {
        0 => None,
        1 => Some(sample[0]),
        _ => {
            let [a, b] = sample.map(|index| rows[index].total() * rows[index].weight_inverse);
            // Ties are random, because the sample is in table order.
            let first = if a < b {
                true
            } else if b < a {
                false
            } else {
                rng.bool()
            };
            Some(if first { sample[0] } else { sample[1] })
        }
    }
}
