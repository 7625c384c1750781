//! The certificates with which programs serve HTTPS under the names of their services.
//!
//! ```text
//! lictor cert ─HTTP─> authority ─> roots, chain ─> files of the host ─> records ─> problems of the agent
//! ```
//!
//! Only root's command and its unit write those files. The agent reads their public parts.

pub mod authority;
mod handshake;
pub mod ownership;
pub mod records;
pub mod roots;
pub mod served;
#[cfg(test)]
mod tests;
pub(crate) mod watch;
