//! Decides who gets in, who gets a certificate, and what a removal does.
//!
//! These functions do no I/O. They take the catalog, the members and the time, and return a write or an error.

pub mod address;
pub(crate) mod attempts;
pub(crate) mod connect_back;
pub(crate) mod ephemeral;
pub mod https;
pub mod invite;
pub(crate) mod join;
pub(crate) mod place;
pub(crate) mod progress;
pub mod remove;
pub mod rights;
pub(crate) mod secrets;
pub mod services;
pub(crate) mod sign;
#[cfg(test)]
mod tests;
pub(crate) mod validity;
