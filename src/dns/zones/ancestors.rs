//! Finds the names of a zone that exist only because there are names below them (RFC 4592 §2.2.2).
//!
//! They are not stored, because one name may have more than 100 of them, and each address in `ip6.arpa` has about 20.

use crate::protocol::NAME_BYTES_MAX;

/// The names of a zone with their labels in reverse order, sorted. So the names below a name follow it directly.
#[derive(Debug, Default)]
pub struct Ancestors(Box<[Box<[u8]>]>);

impl Ancestors {
    /// Takes names in wire form, without the root.
    pub fn new<'a>(names: impl Iterator<Item = &'a [u8]>) -> Self {
        let mut buffer = [0; NAME_BYTES_MAX];
        let mut all: Box<[Box<[u8]>]> = names.map(|name| reversed(name, &mut buffer).into()).collect();
        all.sort_unstable();
        Ancestors(all)
    }

    /// Returns how many bytes at its end a name has in common with any name of the zone, in the order of the labels. Those
    /// of its ancestors exist that are not longer. If the result is its own length, the name itself exists.
    pub fn shared_bytes(&self, name: &[u8]) -> usize {
        let mut buffer = [0; NAME_BYTES_MAX];
        let name = reversed(name, &mut buffer);
        let after = self.0.partition_point(|other| **other < *name);
        let neighbours = self.0[after.saturating_sub(1)..].iter().take(2);
        neighbours.map(|other| other.iter().zip(name).take_while(|(a, b)| a == b).count()).max().unwrap_or(0)
    }
}

/// Writes the labels of a name in reverse order.
fn reversed<'a>(mut name: &[u8], buffer: &'a mut [u8; NAME_BYTES_MAX]) -> &'a [u8] {
    let length = name.len();
    while let Some(first) = name.first() {
        let (label, rest) = name.split_at(1 + usize::from(*first));
        buffer[rest.len()..name.len()].copy_from_slice(label);
        name = rest;
    }
    &buffer[..length]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_exists_if_it_is_an_ancestor_of_a_stored_one() {
        // The bytes of some labels look like other labels.
        const LABELS: [&[u8]; 5] = [b"\x01a", b"\x01b", b"\x02ab", b"\x02\x01a", b"\x03b\x01a"];
        for seed in 0..200 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut name = || (0..random.usize(1..5)).map(|_| LABELS[random.usize(..5)]).collect::<Vec<_>>();
            let stored: Vec<Vec<&[u8]>> = (0..20).map(|_| name()).collect();
            let keys: Vec<Vec<u8>> = stored.iter().map(|labels| labels.concat()).collect();
            let ancestors = Ancestors::new(keys.iter().map(Vec::as_slice));
            for queried in (0..20).map(|_| name()) {
                let shared = ancestors.shared_bytes(&queried.concat());
                for ancestor in (0..queried.len()).map(|label| &queried[label..]) {
                    let exists = stored.iter().any(|labels| labels.ends_with(ancestor));
                    assert_eq!(ancestor.concat().len() <= shared, exists, "seed {seed}: {ancestor:?}");
                }
            }
        }
    }
}
