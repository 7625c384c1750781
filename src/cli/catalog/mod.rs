//! Commands that read and change nodes and services.

mod drain;
mod external;
pub mod list;
pub mod maint;
pub mod near_names;
pub mod services;
pub mod watch;
