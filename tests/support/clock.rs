//! Wall clocks of agents that a test can step, with libfaketime. Their monotonic clocks stay as they are.

use std::{fs, path::PathBuf};

use super::{Folder, host::Host, skip};

/// The wall clock of one or several programs. It must live as long as they do.
pub struct Clock {
    library: PathBuf,
    folder: Folder,
}

impl Clock {
    /// Returns a clock that shows the right time. Calls [`skip`] if libfaketime is missing.
    pub fn new() -> Option<Clock> {
        let folders = fs::read_dir("/usr/lib").into_iter().flatten().flatten();
        let mut libraries = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
        let Some(library) = libraries.find(|library| library.exists()) else {
            skip("faketime is not installed; see .ci/install");
            return None;
        };
        let clock = Clock { library, folder: Folder::new() };
        clock.set_offset_secs(0);
        Some(clock)
    }

    /// Returns a new clock, which the agent of `host` uses from its next start.
    pub fn of(host: &mut Host) -> Option<Clock> {
        Clock::new().inspect(|clock| host.environment.extend(clock.environment()))
    }

    /// Returns the environment with which a program uses this clock.
    pub fn environment(&self) -> Vec<(&'static str, PathBuf)> {
        vec![
            ("LD_PRELOAD", self.library.clone()),
            ("FAKETIME_TIMESTAMP_FILE", self.folder.join("offset")),
            ("FAKETIME_NO_CACHE", "1".into()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
        ]
    }

    /// Sets the clock ahead of the right time, or behind it if `secs` is negative. It applies at once.
    pub fn set_offset_secs(&self, secs: i64) {
        // The file is replaced, because a program that finds it empty would use the right time for a moment.
        self.folder.write("next", &format!("{secs:+}"));
        fs::rename(self.folder.join("next"), self.folder.join("offset")).unwrap();
    }
}
