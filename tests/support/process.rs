//! Runs programs, collects their output, and measures what they use.

use std::{
    ffi::OsStr,
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::{Arc, LazyLock, Mutex},
    thread::{self, JoinHandle},
    time::Duration,
};

use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

use super::{
    finished::Finished,
    kept_logs::keep_log,
    wait::{DEADLINE, poll, wait_for},
};

/// Returns the path of the program under test.
pub fn lictor_path() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        std::env::var("CARGO_BIN_EXE_lictor")
            .expect("`cargo test` and `cargo bench` set CARGO_BIN_EXE_lictor")
    });
    &PATH
}

/// Returns a command without input, whose output a [`Process`] collects.
pub fn piped(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs a command until it ends.
pub fn run(command: &mut Command) -> Finished {
    Process::start(command.stdout(Stdio::piped()).stderr(Stdio::piped())).finish(4 * DEADLINE)
}

/// Like [`run`], with a short text as standard input.
pub fn run_with_input(command: &mut Command, input: &str) -> Finished {
    let mut process =
        Process::start(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()));
    // This fails if the program has ended without reading its input.
    let _unread = process.child.stdin.take().unwrap().write_all(input.as_bytes());
    process.finish(4 * DEADLINE)
}

/// A running program. It is killed when this is dropped.
pub struct Process {
    pub child: Child,
    /// The lines of standard output, of standard error, and of both in the order of their arrival.
    output: Arc<Mutex<[String; 3]>>,
    readers: Vec<JoinHandle<()>>,
    /// File with the log, if the log is not read from a pipe.
    pub log_file: Option<PathBuf>,
    is_agent: bool,
}

impl Process {
    /// Starts a program, and collects the output of its piped streams.
    pub fn start(command: &mut Command) -> Process {
        let mut child = command.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let output = Arc::<Mutex<[String; 3]>>::default();
        let streams: [Option<Box<dyn Read + Send>>; 2] = [
            child.stdout.take().map(|stream| Box::new(stream) as _),
            child.stderr.take().map(|stream| Box::new(stream) as _),
        ];
        let collect = |(at, stream): (usize, Option<Box<dyn Read + Send>>)| {
            let (mut stream, output, mut line) = (BufReader::new(stream?), output.clone(), Vec::new());
            Some(thread::spawn(move || {
                while stream.read_until(b'\n', &mut line).is_ok_and(|length| length > 0) {
                    let (mut output, text) = (output.lock().unwrap(), String::from_utf8_lossy(&line));
                    output[at].push_str(&text);
                    output[2].push_str(&text);
                    line.clear();
                }
            }))
        };
        let readers = streams.into_iter().enumerate().filter_map(collect).collect();
        let is_agent = command.get_args().any(|word| word == "agent");
        Process { child, output, readers, log_file: None, is_agent }
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn stdout(&self) -> String {
        self.output.lock().unwrap()[0].clone()
    }

    pub fn stderr(&self) -> String {
        self.output.lock().unwrap()[1].clone()
    }

    /// Returns the lines that the program has written to both streams.
    pub fn log(&self) -> String {
        match &self.log_file {
            Some(file) => fs::read_to_string(file).unwrap_or_default(),
            None => self.output.lock().unwrap()[2].clone(),
        }
    }

    pub fn wait_for_log(&self, text: &str) {
        wait_for(&format!("{text:?} in the log"), || self.log().contains(text).then_some(()), || self.log());
    }

    /// Sends a signal, for example `TERM`.
    pub fn signal(&self, name: &str) {
        kill(Pid::from_raw(self.id() as i32), format!("SIG{name}").parse::<Signal>().unwrap()).unwrap();
    }

    pub fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    /// Waits until the program ends, and returns its exit code. Its last output may still be unread.
    pub fn exit_code(&mut self) -> Option<i32> {
        assert!(poll(4 * DEADLINE, &mut || self.has_ended()), "the program did not end: {}", self.log());
        self.child.wait().unwrap().code()
    }

    /// Waits until the program ends and its output is read. After `limit`, the test fails.
    pub fn finish(&mut self, limit: Duration) -> Finished {
        // Processes that the program started may still write to its streams.
        let mut is_done = || self.has_ended() && self.readers.iter().all(JoinHandle::is_finished);
        assert!(poll(limit, &mut is_done), "the program did not end in time; its output: {}", self.log());
        Finished { code: self.exit_code(), stdout: self.stdout(), stderr: self.stderr() }
    }

    /// Kills the program, which cannot save anything before it ends.
    pub fn kill(&mut self) {
        let _already_gone = self.child.kill();
        let _reaped = self.child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if self.is_agent && thread::panicking() {
            keep_log(&format!("the agent {}", self.id()), &self.log());
        }
    }
}

/// Returns the CPU time of all running threads of a process in µs, both user and system time.
pub fn cpu_micros(process: u32) -> io::Result<f64> {
    let mut nanos = 0;
    for task in fs::read_dir(format!("/proc/{process}/task"))? {
        let text = fs::read_to_string(task?.path().join("schedstat"))?;
        nanos += text.split(' ').next().unwrap_or_default().parse::<u64>().map_err(io::Error::other)?;
    }
    Ok(nanos as f64 / 1e3)
}

/// Returns the CPU time of this process, including that of threads that have ended.
pub fn own_cpu_time() -> Duration {
    nix::time::ClockId::CLOCK_PROCESS_CPUTIME_ID.now().expect("the clock exists").into()
}

/// Returns the size of the memory that a process has in RAM.
pub fn resident_bytes(process: u32) -> io::Result<usize> {
    let status = fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or_default();
    Ok(line.trim().trim_end_matches(" kB").parse::<usize>().map_err(io::Error::other)? * 1024)
}

/// Returns `true` in a process that runs only the calling test. Elsewhere it runs that process with these environment
/// variables, fails if the test fails there, and returns `false`. It is for tests that measure their whole process.
pub fn is_own_process(variables: &[(&str, String)]) -> bool {
    const MARK: &str = "LICTOR_TEST_OWN_PROCESS";
    if std::env::var_os(MARK).is_some() {
        return true;
    }
    let (thread, mut command) = (thread::current(), piped(std::env::current_exe().unwrap()));
    command.args(["--exact", "--nocapture", thread.name().expect("the thread has the name of its test")]);
    command.env(MARK, "1").envs(variables.iter().cloned());
    let text = Process::start(&mut command).finish(20 * DEADLINE).success();
    assert!(text.contains(" 1 passed"), "the test did not run in its own process:\n{text}");
    print!("{text}");
    false
}
