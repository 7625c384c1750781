//! Responses and errors, their JSON, and the caches of encoded lists.

pub(crate) mod central_config;
pub(crate) mod encode;
pub(crate) mod instance_list;
pub(crate) mod proxy;
pub(crate) mod recent;
pub(crate) mod reply;
pub(crate) mod service_list;

pub use encode::Json;
pub use instance_list::Form;
pub use reply::{Body, HttpError, Outcome, Reply};
