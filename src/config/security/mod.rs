//! Reads the keys for encryption, access control and the audit log.

pub(crate) mod acl;
pub(crate) mod audit;
pub(crate) mod auto_encrypt;
pub(crate) mod encryption;
pub(crate) mod ignored_keys;
pub(crate) mod own_names;
pub(crate) mod secured_data;
pub(crate) mod strangers;
pub(crate) mod tls;
