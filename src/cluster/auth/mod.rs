//! The rights of requests, and logins: a client presents a JWT of an identity provider, and gets a token. This module
//! knows no protocol, so each API only decodes the request and encodes the result.

mod bind;
mod bind_name;
mod claims;
mod jwt;
mod kubernetes;
mod login;
mod method;
mod provider;
mod rights;

pub use claims::LoginClaims;
#[cfg(any(test, debug_assertions))]
pub use jwt::fuzz;
pub use login::{Login, LoginError, Providers, check_logins};
pub use method::MethodConfig;
pub use rights::Rights;
