//! How much of what Consul has is in lictor.

/// Numbers of the objects of one kind.
#[derive(Debug, Default, PartialEq)]
pub struct Counts {
    pub name: &'static str,
    pub consul: usize,
    /// All objects in lictor, also those that are no copies.
    pub lictor: usize,
    /// Objects of Consul that need no copy, for example because they have moved.
    pub skipped: usize,
    pub missing: usize,
    /// Objects whose copy has other values.
    pub different: usize,
}
