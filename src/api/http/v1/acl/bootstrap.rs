//! `/v1/acl/bootstrap`: creates the first token with all rights, or another one if the operator proves access to the
//! leader with a file.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use tokio::time::timeout;

use super::{
    encode::{self, Secrets},
    request::refused,
    shared::{authorization, now, other_primary},
};
use crate::http::{
    request::Call,
    response::{HttpError, Outcome, Reply},
};
use lictor_catalog::{
    AclRefusal, AclWrite, Bootstrap, Catalog, Command, Refusal, Secret, Table, Topic,
    acl::Builtin,
    syntax::decode::{Malformed, keys},
    wait_until,
};
use lictor_io::{random, task::spawn_blocking};

/// File in the data directory of the leader. It contains the reset index.
const RESET_FILE: &str = "acl-bootstrap-reset";

keys! {
    struct BootstrapBody { bootstrap_secret: String }
}

pub async fn bootstrap(call: Call) -> Outcome {
    authorization(&call)?;
    if let Some(primary) = other_primary(&call) {
        let text = format!(
            "ACL support disabled for this request: this datacenter has the ACLs of {primary}, so bootstrap them there"
        );
        return Err(HttpError::failed(text));
    }
    if timeout(call.api.cluster.rpc().leader_wait(), has_builtins(&call)).await.is_err() {
        let text = "The built-in policies do not exist yet, because the leader does not know the versions of all servers. Try again later";
        return Err(HttpError::failed(text));
    }
    if call.api.cluster.acls().is_some_and(|acls| !acls.settings().initial_management.0.is_empty()) {
        // A client must not get the first token just before the leader creates the configured one.
        let source = call.api.cluster.read_source();
        let created = wait_until(source, vec![Topic::Acl(Table::AclTokens)], |it| it.acl_reset_index());
        let _is_created = timeout(call.api.cluster.rpc().leader_wait(), created).await;
    }
    let malformed = |error: Malformed| HttpError::bad(format!("Request decoding failed: {error}"));
    let body: BootstrapBody = call.optional_body().and_then(|body| body.decode()).map_err(malformed)?;
    let secret = match &*body.bootstrap_secret {
        "" => random::id(),
        text if text.len() != uuid::fmt::Hyphenated::LENGTH => {
            return Err(HttpError::failed("uuid string is wrong length"));
        }
        text => text.parse().map_err(|_| HttpError::failed("uuid is improperly formatted"))?,
    };
    let reset_file = call.api.agent.data_dir().map(|data_dir| data_dir.join(RESET_FILE));
    let reset_index = match &reset_file {
        Some(path) => read_reset_index(path).await?,
        None => None,
    };
    let accessor = random::id();
    let bootstrap = Bootstrap {
        accessor,
        secret: Secret(secret.to_string().into()),
        description: "Bootstrap Token (Global Management)".into(),
        now: now(),
        reset_index,
    };
    let command = Command::Acl(AclWrite::Bootstrap(bootstrap.into()));
    let applied = call.api.cluster.require_server()?.propose_unchecked(command, None).await?;
    applied.map_err(|refusal| {
        let is_repeated = matches!(refusal, Refusal::Acl(AclRefusal::AlreadyBootstrapped(_)));
        let mut error = refused(refusal);
        if is_repeated {
            let node = &call.api.cluster.identity().node_name;
            error.text += &format!(
                ". To create another management token, write this index into the file {RESET_FILE} in the data directory of the leader {node}"
            );
        }
        error
    })?;
    if let (Some(path), Some(_)) = (&reset_file, reset_index)
        && let Err(error) = on_file(path, fs::remove_file).await
    {
        tracing::warn!(path = %path.display(), %error, "cannot remove the file that permitted the ACL bootstrap");
    }
    let catalog = call.catalog();
    let catalog = catalog.unfiltered();
    let token = catalog.token(accessor).ok_or_else(|| refused(Refusal::Acl(AclRefusal::NotFound)))?;
    Ok(Reply::json(|json| {
        json.object(|json| {
            json.key("ID").text(&token.secret.0);
            encode::token_fields(json, catalog, token, Secrets::Shown);
        });
    })
    .with_secrets(true))
}

/// Waits until the built-in policies exist. A new leader creates them.
async fn has_builtins(call: &Call) {
    let exists = |catalog: Arc<Catalog>| catalog.policy(Builtin::GlobalManagement.id()).map(drop);
    wait_until(call.api.cluster.read_source(), vec![Topic::Acl(Table::AclPolicies)], exists).await;
}

/// Accesses a file outside of the async threads.
async fn on_file<T: Send + 'static>(path: &Path, access: fn(PathBuf) -> io::Result<T>) -> io::Result<T> {
    let path = path.to_owned();
    spawn_blocking(move || access(path)).await?
}

/// Returns the number in the reset file. `None` if there is no such file.
async fn read_reset_index(path: &Path) -> Result<Option<u64>, HttpError> {
    let failed = |fault: String| HttpError::failed(format!("cannot read {}: {fault}", path.display()));
    match on_file(path, fs::read_to_string).await {
        Ok(text) => {
            let index = text.trim().parse();
            index.map(Some).map_err(|_| failed(format!("found {:?}, expected the reset index", text.trim())))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(failed(error.to_string())),
    }
}
