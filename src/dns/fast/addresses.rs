//! The different addresses of a whole service, for the most common query: A or AAAA, without a tag and with equal weights.
//!
//! A list has no duplicates, so a response needs no check for them. It is stored with the service, because most of the time
//! for a small response is spent on following pointers to memory that is not in the processor's cache.

use std::{
    hash::Hash,
    net::{Ipv4Addr, Ipv6Addr},
    sync::OnceLock,
};

use ahash::AHashSet;

/// The lists of a service, by the kind of its addresses and by whether only passing instances count. A list is empty if the
/// weights of the instances differ, or if one has a host name.
#[derive(Default)]
pub struct AddressLists {
    pub v4: [OnceLock<AddressList<Ipv4Addr, 5>>; 4],
    pub v6: [OnceLock<AddressList<Ipv6Addr, 1>>; 4],
}

/// Addresses without duplicates. Up to `INLINE` of them need no memory of their own.
pub enum AddressList<A, const INLINE: usize> {
    Inline(u8, [A; INLINE]),
    Boxed(Box<[A]>),
}

impl<A: Copy + Eq + Hash, const INLINE: usize> AddressList<A, INLINE> {
    pub fn new(mut addresses: Vec<A>) -> Self {
        let mut seen = AHashSet::with_capacity(addresses.len());
        addresses.retain(|address| seen.insert(*address));
        match addresses.first() {
            Some(first) if addresses.len() <= INLINE => {
                let mut inline = [*first; INLINE];
                inline[..addresses.len()].copy_from_slice(&addresses);
                AddressList::Inline(addresses.len() as u8, inline)
            }
            _ => AddressList::Boxed(addresses.into()),
        }
    }

    pub fn get(&self) -> &[A] {
        match self {
            AddressList::Inline(count, addresses) => &addresses[..usize::from(*count)],
            AddressList::Boxed(addresses) => addresses,
        }
    }
}
