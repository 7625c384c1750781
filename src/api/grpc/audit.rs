//! Records gRPC calls in the audit log: the methods that write, and the calls that are denied.

use bytes::Bytes;
use http_body_util::BodyExt;
use tonic::{Code, Status, body::Body};

use super::{
    acl,
    call::{Call, decode},
    messages::{LoginRequest, LoginResponse, LogoutRequest, SignRequest},
    method::{Method, Traffic},
};
use crate::audit::{AuditResult, Entry, Object, Outcome, Source};
use lictor_catalog::Secret;
use lictor_cluster::pki::requested_identity;
use lictor_rpc::RequestId;

/// A call that gets a line when it is dropped, if it writes or was denied.
pub struct Audited {
    entry: Entry,
    method: &'static Method,
}

impl Audited {
    /// Gives the call an ID, which the requests that it forwards then have.
    pub fn new(method: &'static Method, call: &mut Call) -> Audited {
        let source = Source { address: call.client, ..Source::default() };
        let id = *call.request_id.insert(RequestId::random());
        let mut entry =
            Entry::new(&call.api.audit, &call.api.cluster, id, source, format!("gRPC {}", method.path));
        entry.is_write = method.traffic == Traffic::Write;
        entry.set_token(call.token.clone());
        Audited { entry, method }
    }

    /// Takes the object from the message of a write. The handler reports a malformed one.
    pub async fn receive(&mut self, message: Bytes) {
        match self.method.http_path {
            _ if !self.entry.is_write => {}
            Some(acl::LOGIN) => {
                let LoginRequest { auth_method, datacenter, .. } = decode(message).unwrap_or_default();
                self.entry
                    .objects
                    .push(Object::default().with("dc", &datacenter).with("auth_method", &auth_method));
            }
            Some(acl::LOGOUT) => {
                let LogoutRequest { token, datacenter } = decode(message).unwrap_or_default();
                self.entry.objects.push(Object::default().with("dc", &datacenter));
                self.entry.set_token(Secret(token.into()));
                self.entry.look_up_token().await;
            }
            _ => {
                let SignRequest { csr } = decode(message).unwrap_or_default();
                let identity = requested_identity(&csr).map(|id| id.to_string()).unwrap_or_default();
                self.entry.objects.push(Object::default().with("certificate", &identity));
            }
        }
    }

    /// Takes the new token from the response to a login.
    pub fn respond(&mut self, message: &Bytes) {
        if self.method.http_path == Some(acl::LOGIN)
            && let Ok(LoginResponse { token: Some(token) }) = decode(message.clone())
        {
            let object = self.entry.objects.pop().unwrap_or_default();
            self.entry.objects.push(object.with("new_token", &token.accessor_id));
            self.entry.has_secrets = true;
        }
    }

    /// Records the result of a call. A stream is followed to its end, because it may be denied later.
    pub fn finish(mut self, result: Result<Body, Status>) -> Result<Body, Status> {
        self.entry.outcome = outcome_of(result.as_ref().err().map_or(Code::Ok, Status::code));
        if self.entry.is_write {
            return result;
        }
        let mut entry = Some(self.entry);
        let frames = result?.map_frame(move |frame| {
            if let Some(status) = frame.trailers_ref().and_then(Status::from_header_map)
                && let Some(entry) = entry.take()
            {
                entry.finish(outcome_of(status.code()));
            }
            frame
        });
        Ok(Body::new(frames))
    }
}

fn outcome_of(code: Code) -> Outcome {
    Outcome::new(match code {
        Code::Ok => AuditResult::Ok,
        Code::PermissionDenied | Code::Unauthenticated => AuditResult::Denied,
        // This is also the code of a write that was not confirmed.
        Code::Unavailable => AuditResult::Unknown,
        _ => AuditResult::Failed,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::grpc::method::METHODS;

    #[test]
    fn messages_of_all_methods_that_write_are_known() {
        let writes = METHODS.iter().filter(|method| method.traffic == Traffic::Write);
        let names: Vec<_> = writes.filter_map(|method| method.path.rsplit('/').next()).collect();
        assert_eq!(names, ["Login", "Logout", "Sign"], "`receive` must find the object of a new method");
    }
}
