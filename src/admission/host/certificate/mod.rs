//! The certificates that agents get from the servers.
//!
//! - `renewal`: the loop that loads, requests, stores and renews the certificate of this agent
//! - `invited`, `https`, `auto_encrypt`: how that loop gets each certificate, and when it is due

mod auto_encrypt;
mod https;
mod invited;
mod renewal;
mod signing;
mod turn;

pub use auto_encrypt::{AutoEncrypt, agent_id};
pub use https::Https;
pub use invited::Invited;
pub use renewal::keep_valid;
