//! The rights of requests, and logins: a client presents a JWT of an identity provider, and gets a token. This module
//! knows no protocol, so each API only decodes the request and encodes the result.

mod bind_name;
mod claims;
mod jwt;
mod login;
mod rights;

pub use bind_name::fill_bind_name;
pub use claims::LoginClaims;
#[cfg(any(test, feature = "fuzz"))]
pub use jwt::fuzz;
pub use jwt::{JwtConfig, cache::LoginKeys, fetch::keys as fetch_keys};
pub use login::{Login, LoginError, check_logins};
pub use rights::Rights;
