//! The entries of the index, by which a query selects lines without reading them.

/// A line with a change.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Entry {
    pub time: i64,
    pub offset: u32,
    /// Results of [`name_hash`].
    pub node: u32,
    pub service: u32,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A check that fails at the start of the file.
    State,
    Check,
    /// A registration or a removal.
    Presence,
}

/// Returns the FNV-1a hash of a name in lower case. Readers compare the names in the line afterwards.
pub fn name_hash(name: &str) -> u32 {
    let add = |hash: u32, byte: u8| (hash ^ u32::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0193);
    name.bytes().fold(0x811c_9dc5, add)
}
