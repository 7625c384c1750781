//! The clock of this agent, and the date on which the servers agree.

pub(crate) mod agreed_date;
pub(crate) mod clock;
