//! Commands that read and change nodes and services.

mod drain;
mod external;
pub mod list;
pub mod maint;
pub mod may_be_empty;
pub mod near_names;
pub mod own_services;
pub mod services;
pub mod watch;
