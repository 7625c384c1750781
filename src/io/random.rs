//! Random values that others cannot predict. The simulator seeds their source, which it cannot do for that of `ring`.
//! Numbers that need not be secure come from `fastrand`.

#![expect(clippy::disallowed_methods, reason = "only this file draws IDs")]

use uuid::Uuid;

/// Returns a new ID or secret.
pub fn id() -> Uuid {
    Uuid::new_v4()
}
