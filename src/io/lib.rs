//! What the other crates need to reach the host: sockets and TLS, files, tasks and threads, metrics and logs.

pub mod atomic_file;
pub mod backoff;
pub mod file_watch;
pub mod journal;
pub mod mutex;
pub mod net;
pub mod plain_text;
pub mod rate;
pub mod supervisor;
pub mod task;
pub mod telemetry;
pub mod threads;
