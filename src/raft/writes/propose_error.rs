//! The error of a command that was proposed and not confirmed.

use std::time::Duration;

/// Reason why a command was not confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// There is no leader, or another server is the leader. Nothing was written; try again.
    #[error("No cluster leader")]
    NoLeader,
    /// Too many commands are waiting. Nothing was written; try again later.
    #[error("rate limit exceeded for operation that can only be performed by the leader, try again later")]
    Overloaded,
    /// The disk has too little free space. Nothing was written; try again when there is more.
    #[error("the disk of the data directory is almost full; writes are rejected until space is available")]
    DiskFull,
    /// Another server has an older version of lictor and does not understand the command. Nothing was written.
    #[error("a server with an older version of lictor does not support this yet: upgrade all servers")]
    Unsupported,
    /// The result is unknown, and the write may still happen. Repeat only idempotent commands.
    #[error("leadership lost while committing log")]
    Unknown,
    /// The disk or the other servers are slow, and the write may still happen. Repeat only idempotent commands.
    #[error("the write was not confirmed within {REPLY_TIMEOUT:?}; it may still happen")]
    Late,
    /// This server is stopping. Nothing was written.
    #[error("No cluster leader")]
    Stopped,
}

impl ProposeError {
    pub const ALL: [ProposeError; 7] = [
        ProposeError::NoLeader,
        ProposeError::Overloaded,
        ProposeError::DiskFull,
        ProposeError::Unsupported,
        ProposeError::Unknown,
        ProposeError::Late,
        ProposeError::Stopped,
    ];

    /// Returns the name of the error in metrics.
    pub fn label(self) -> &'static str {
        match self {
            ProposeError::NoLeader => "no_leader",
            ProposeError::Overloaded => "overloaded",
            ProposeError::DiskFull => "disk_full",
            ProposeError::Unsupported => "unsupported",
            ProposeError::Unknown => "unknown",
            ProposeError::Late => "late",
            ProposeError::Stopped => "stopped",
        }
    }
}

/// How long a caller waits for its command. After that it gets [`ProposeError::Late`].
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
