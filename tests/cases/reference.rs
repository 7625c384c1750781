//! Generates the reference pages for commands, limits and problems. Unit tests generate the other two, from private tables.

mod commands;
mod limits;
mod metrics;
mod page;
mod problems;
