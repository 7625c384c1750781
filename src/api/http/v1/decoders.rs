//! Provides the decoders of request bodies to the code that reads Consul's stored data.

use super::discovery::{
    query,
    register::{CatalogCheck, CatalogNode, CatalogService},
};
use crate::http::response::proxy::settings_text;
use lictor_catalog::{Check, Text};
use lictor_consul::Decoders;

/// The decoders that the routes use.
pub const DECODERS: Decoders = Decoders {
    node: |body| body.decode::<CatalogNode>()?.build(&Text::default()),
    service: |body| body.decode::<CatalogService>()?.build(),
    check: |body| body.decode::<CatalogCheck>().map(Check::from),
    query: query::stored,
    settings_text,
};
