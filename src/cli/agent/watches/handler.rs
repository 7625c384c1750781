//! Runs the program of a watch, or sends its request. Results never contain the path of a URL, because that is the secret of a
//! webhook.

use std::time::Duration;

use tokio::process::Command;
use tokio_util::sync::CancellationToken;

use crate::flags::duration_text;
use lictor_check::{HttpProbe, Tls, Trust, run_command};
use lictor_config::Handler;
use lictor_io::systemd::mention_sandbox;

/// Maximum size of a handler's output in the log. Only the end is logged.
const OUTPUT_BYTES_MAX: usize = 4096;

/// What one run of a handler gets.
pub struct Input {
    pub json: String,
    pub index: u64,
    /// Time after which a program is killed.
    pub program_limit: Duration,
    pub follows_redirects: bool,
}

/// Why a handler has failed. The text leaves out the output of a program, because that may contain a secret.
#[derive(Debug, thiserror::Error)]
pub enum HandlerError {
    #[error("{0}")]
    NotStarted(String),
    #[error("{program} was killed, because it ran longer than {}", duration_text(*limit))]
    TimedOut { program: String, limit: Duration },
    #[error("{program} was killed")]
    Killed { program: String, output: String },
    #[error("{program}: exit status {code}")]
    Exited { program: String, code: i32, output: String },
    #[error("{receiver}: {reason}")]
    Request { receiver: String, reason: String },
    #[error("{receiver}: HTTP status {code}")]
    Status { receiver: String, code: u16 },
}

impl HandlerError {
    /// Returns the text together with the output of a program.
    pub fn with_output(&self) -> String {
        match self {
            HandlerError::Killed { output, .. } | HandlerError::Exited { output, .. } => {
                mention_sandbox(format!("{self}: {output}"))
            }
            HandlerError::NotStarted(reason) => mention_sandbox(reason.clone()),
            HandlerError::TimedOut { .. } | HandlerError::Request { .. } | HandlerError::Status { .. } => {
                self.to_string()
            }
        }
    }
}

/// Returns the output of the program, or the status of the response.
pub async fn run(handler: &Handler, input: Input, trust: &Trust) -> Result<String, HandlerError> {
    let body = format!("{}\n", input.json);
    match handler {
        Handler::Program(arguments) => run_program(arguments, &body, &input).await,
        Handler::Http { url, method, header, timeout, skip_verify } => {
            let mut header = header.clone();
            header.push(("Content-Type".into(), vec!["application/json".into()]));
            header.push(("X-Consul-Index".into(), vec![input.index.to_string()]));
            let tls = Tls { server_name: String::new(), skip_verify: *skip_verify };
            let follow_redirects = input.follows_redirects;
            let probe = HttpProbe { url, method, header: &header, body: &body, follow_redirects, tls: &tls };
            let failed = |reason| HandlerError::Request { receiver: handler.to_string(), reason };
            let code = probe.deliver(trust, *timeout).await.map_err(failed)?;
            if !code.is_success() {
                return Err(HandlerError::Status { receiver: handler.to_string(), code: code.as_u16() });
            }
            Ok(format!("HTTP status {}", code.as_u16()))
        }
    }
}

async fn run_program(arguments: &[String], body: &str, input: &Input) -> Result<String, HandlerError> {
    let Some((program, arguments)) = arguments.split_first() else {
        return Err(HandlerError::NotStarted("no program to run".into()));
    };
    let mut command = Command::new(program);
    command.args(arguments).env("CONSUL_INDEX", input.index.to_string());
    let program = program.clone();
    let limit = input.program_limit;
    let ended =
        run_command(command, body.as_bytes(), &CancellationToken::new(), limit, OUTPUT_BYTES_MAX).await;
    let Some(ended) = ended.map_err(HandlerError::NotStarted)? else {
        return Err(HandlerError::TimedOut { program, limit });
    };
    let output = String::from_utf8_lossy(&ended.output).trim_end().to_string();
    match ended.code {
        Some(0) => Ok(output),
        Some(code) => Err(HandlerError::Exited { program, code, output }),
        None => Err(HandlerError::Killed { program, output }),
    }
}
