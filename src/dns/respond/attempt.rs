//! The results of the steps by which a query is answered. The response itself is written to a buffer of the caller.

use super::{Lookup, Outcome, WaitsFor};
use crate::QueryKind;

/// How far a step has come with the response.
pub enum Progress {
    /// The response is in the buffer.
    Written,
    /// The response is in the buffer. It is NXDOMAIN, because the catalog does not have the queried name. A service without
    /// healthy instances is not missing.
    NameIsMissing,
    /// The response needs data that this agent does not have yet.
    Deferred(WaitsFor),
}

/// The result of an attempt to answer a query from the data of this agent.
pub struct Attempt {
    pub kind: QueryKind,
    pub progress: Progress,
    /// Whether the queried name exists, if it is a reverse name without a PTR record in the catalog. Static zones and
    /// recursors may have records for it. `None` for all other names.
    pub reverse_without_ptr: Option<bool>,
}

/// The outcome of a packet, with what the responder has learned about its query.
pub struct Report {
    pub outcome: Outcome,
    pub kind: QueryKind,
    /// Whether the response is that of [`Progress::NameIsMissing`].
    pub name_is_missing: bool,
    /// See [`Attempt::reverse_without_ptr`].
    pub reverse_without_ptr: Option<bool>,
}

impl Progress {
    /// Returns the progress of a response that is in the buffer.
    #[inline]
    pub fn written(name_is_missing: bool) -> Progress {
        if name_is_missing { Progress::NameIsMissing } else { Progress::Written }
    }

    #[inline]
    pub fn is_deferred(&self) -> bool {
        matches!(self, Progress::Deferred(_))
    }

    #[inline]
    pub fn name_is_missing(&self) -> bool {
        matches!(self, Progress::NameIsMissing)
    }
}

impl Attempt {
    #[inline]
    pub fn new(kind: QueryKind, progress: Progress) -> Attempt {
        Attempt { kind, progress, reverse_without_ptr: None }
    }

    /// Returns the result for a name in the catalog's zones.
    #[inline]
    pub fn of_lookup(lookup: &Lookup, progress: Progress) -> Attempt {
        let kind = match lookup {
            Lookup::Service { .. } | Lookup::Connect(_) | Lookup::Virtual(_) => QueryKind::Service,
            Lookup::Query(_) => QueryKind::Query,
            Lookup::Node(_) => QueryKind::Node,
            Lookup::Address(_) => QueryKind::Address,
            Lookup::Apex | Lookup::NameServer => QueryKind::Zone,
            Lookup::Parent | Lookup::Unknown | Lookup::UnknownDatacenter => QueryKind::Other,
        };
        Attempt::new(kind, progress)
    }
}
