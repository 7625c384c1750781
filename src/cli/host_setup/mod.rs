//! The commands that change this host: its files, its units and its resolver.

pub mod cert;
pub mod dns_install;
pub mod init;
