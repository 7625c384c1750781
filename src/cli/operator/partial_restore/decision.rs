//! Decides what happens to an object of the snapshot, and names the result.

#[derive(Clone, Copy)]
pub struct Mode {
    pub overwrites: bool,
    pub is_dry_run: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Decision {
    Add,
    Overwrite,
    Equal,
    Differs,
    /// A session holds the key now, or it is a part of a semaphore.
    Locked,
    /// In the snapshot, the object ends with a session.
    OfSession,
    /// Another client has written the object between the read and the write.
    Changed,
    Failed,
}

impl Mode {
    /// `is_equal` says whether the datacenter has the value of the snapshot. It is `None` if the object does not exist.
    pub fn decide(self, is_equal: Option<bool>) -> Decision {
        match is_equal {
            None => Decision::Add,
            Some(true) => Decision::Equal,
            Some(false) if self.overwrites => Decision::Overwrite,
            Some(false) => Decision::Differs,
        }
    }

    pub fn writes(self, decision: Decision) -> bool {
        !self.is_dry_run && matches!(decision, Decision::Add | Decision::Overwrite)
    }

    pub fn title(self, decision: Decision) -> &'static str {
        match decision {
            Decision::Add if self.is_dry_run => "Would add",
            Decision::Add => "Added",
            Decision::Overwrite if self.is_dry_run => "Would overwrite",
            Decision::Overwrite => "Overwritten",
            Decision::Equal => "Already equal",
            Decision::Differs => "Skipped (has another value; see -overwrite)",
            Decision::Locked => "Skipped (locked)",
            Decision::OfSession => "Skipped (belonged to a session)",
            Decision::Changed => "Skipped (changed in the meantime)",
            Decision::Failed => "Failed",
        }
    }
}
