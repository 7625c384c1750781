//! What the two certificates of an invited agent have in common: how they are requested, and when they are due.

use super::renewal::Certificate;
use lictor_cluster::pki::CertificateInfo;
use lictor_io::clock;
use lictor_rpc::{Client, HostAction, HostRequest, HostResponse, Wait, ask_any};

/// Asks the servers of each client in turn, until one signs a certificate that passes `accept`, or refuses for all.
/// `problem` is the error if no server is known.
pub async fn ask_servers(
    clients: &[Client],
    request: &HostRequest,
    accept: &(impl Fn(String) -> Result<Certificate, String> + Sync),
    mut problem: Option<String>,
) -> Result<Certificate, String> {
    for client in clients {
        let ask = |server| async move {
            match request.send(client.connector(), server).await? {
                HostResponse::Signed(signed) => accept(signed).map(Ok),
                HostResponse::Refused(reason) if matches!(request.action, HostAction::Sign { .. }) => {
                    Ok(Err(reason))
                }
                // A server that was secured by hand refuses certificates for HTTPS, but another one may sign.
                HostResponse::Refused(reason) | HostResponse::Deferred(reason) => Err(reason),
                _ => Err(format!("the server {server} has sent no certificate")),
            }
        };
        match ask_any(&client.addresses(), Wait::HELD, ask).await {
            Ok(result) => return result,
            Err(error) => problem = problem.filter(|_| error.0.is_empty()).or(Some(error.to_string())),
        }
    }
    Err(problem.unwrap_or_default())
}

/// Reads a new certificate with its key. One that is due already does not replace a `former` one that ends later.
pub fn parse_new(
    pem: String,
    former: Option<&CertificateInfo>,
    life_secs: i64,
) -> Result<Certificate, String> {
    let new = Certificate::parse(pem)?;
    match is_step_back(new.info.not_after, former.map(|info| info.not_after), life_secs, now_secs()) {
        true => Err("the clock of a server is behind".into()),
        false => Ok(new),
    }
}

/// Returns whether a third of a certificate's life has passed, or a clock that was far ahead has signed it.
pub fn is_due(end_secs: i64, life_secs: i64, now_secs: i64) -> bool {
    !(life_secs * 2 / 3..life_secs * 2).contains(&(end_secs - now_secs))
}

fn is_step_back(end_secs: i64, former_end_secs: Option<i64>, life_secs: i64, now_secs: i64) -> bool {
    is_due(end_secs, life_secs, now_secs) && former_end_secs.is_some_and(|former| end_secs < former)
}

pub fn now_secs() -> i64 {
    clock::utc().timestamp()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::HOST_CERTIFICATE_SECS;

    const DAY_SECS: i64 = 24 * 60 * 60;

    #[test]
    fn certificate_is_due_after_a_third_of_its_life_or_if_it_ends_far_too_late() {
        for (days_left, expected) in
            [(90, false), (60, false), (59, true), (0, true), (-1, true), (179, false), (180, true)]
        {
            assert_eq!(
                is_due(1000 + days_left * DAY_SECS, HOST_CERTIFICATE_SECS, 1000),
                expected,
                "{days_left}"
            );
        }
    }

    #[test]
    fn due_certificate_does_not_replace_one_that_ends_later() {
        for (days_left, former_days_left, expected) in [
            (10, Some(50), true),
            (10, Some(5), false),
            (10, None, false),
            (90, Some(50), false),
            (90, Some(400), false),
        ] {
            let former_end_secs = former_days_left.map(|days| days * DAY_SECS);
            assert_eq!(
                is_step_back(days_left * DAY_SECS, former_end_secs, HOST_CERTIFICATE_SECS, 0),
                expected,
                "{days_left}"
            );
        }
    }
}
