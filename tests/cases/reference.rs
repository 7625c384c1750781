//! Generates the reference pages for commands and limits. Unit tests generate the other two, from private tables.

mod commands;
mod limits;
mod page;
