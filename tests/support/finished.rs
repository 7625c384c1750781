//! What a program leaves behind.

/// The result of a program that has ended.
#[derive(Debug)]
pub struct Finished {
    /// The exit code, or `None` if a signal has ended the program.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Finished {
    pub fn is_success(&self) -> bool {
        self.code == Some(0)
    }

    /// Returns standard output, followed by standard error.
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Returns the output of both streams. The test fails unless the program has succeeded.
    #[track_caller]
    pub fn success(&self) -> String {
        assert!(self.is_success(), "the program ended with {:?}: {}", self.code, self.text());
        self.text()
    }
}
