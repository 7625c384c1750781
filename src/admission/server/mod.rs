//! The side of the servers: they admit and remove hosts, hand out the secrets, and replace them. The rules are in
//! [`crate::decide`].

pub(crate) mod accepted;
mod admit;
mod connect_back;
pub(crate) mod ephemeral;
pub(crate) mod first;
mod keyring;
pub(crate) mod lead;
pub(crate) mod missed_rotation;
pub(crate) mod missing_datacenters;
pub(crate) mod missing_hosts;
pub(crate) mod other_primary_set;
pub(crate) mod other_set;
pub(crate) mod overview;
pub mod removal;
pub(crate) mod removed_servers;
mod secrets;

pub use admit::{Admissions, AnswerError};
pub use keyring::change_keyring;
pub use overview::{ListedToken, Overview};
