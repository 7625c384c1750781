//! Connections of the HTTP API, the bodies that they carry, and their limits.

mod capacity;
pub(crate) mod connection;
pub(crate) mod gzip;
pub(crate) mod head_timer;
pub(crate) mod large_bodies;
pub(crate) mod request_body;
pub(crate) mod requests;
pub(crate) mod response_body;
pub(crate) mod serve;
pub(crate) mod stream;
pub(crate) mod unread_body;

pub use gzip::SharedJson;
pub use request_body::RequestBody;
pub use response_body::ResponseBody;
pub use stream::Stream;
