//! Decides how a snapshot is restored, and describes the result to the operator. It does no I/O.

mod differences;
mod scope;

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use lictor_catalog::{Catalog, Mismatch, Refusal, RestoreRule, Text, Token};

pub(crate) use differences::name_of;
pub use differences::{Difference, Names};
pub use scope::Scope;

/// What an operator has asked for.
#[derive(Clone, Default)]
pub struct Order {
    /// Whether the whole snapshot is restored even in a running datacenter.
    pub wants_all: bool,
    /// Whether tokens, policies, roles, auth methods and binding rules go back even in a running datacenter.
    pub wants_acls: bool,
    /// Whether a snapshot of another installation or datacenter is accepted.
    pub is_forced: bool,
    /// Whether the restore is only described.
    pub is_dry_run: bool,
    /// Name of the datacenter that gets the snapshot.
    pub datacenter: Text,
    /// Whether this datacenter copies records from a primary one.
    pub is_secondary: bool,
    /// The token of the request. `None` without access control.
    pub caller: Option<Arc<Token>>,
}

/// What a restore does, as the API returns it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Report {
    pub scope: Scope,
    /// The prefixes in which a session holds a key.
    pub locked_prefixes: Names,
    /// The tables that would change. Only a dry run lists them.
    pub differences: Vec<Difference>,
    /// What would change in the tables of access control if they went back, too. `None` if they do go back.
    #[serde(rename = "KeptACLs", default)]
    pub kept_acls: Option<Vec<Difference>>,
}

/// A restore that is ready for the log.
pub(crate) struct Plan {
    pub snapshot: Catalog,
    /// `None` for a snapshot of Consul.
    pub rule: Option<RestoreRule>,
    pub report: Report,
}

/// Reason why nothing is restored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PlanError {
    #[error(
        "nothing was restored, because the snapshot is from another installation of lictor; expected one of these servers. Check the file with `lictor snapshot inspect`, or add -force to replace all data with it"
    )]
    OtherInstallation,
    #[error(
        "nothing was restored, because the snapshot is from the datacenter {found:?}; expected one from {own:?}. Select its datacenter with -datacenter, or add -force to replace all data here"
    )]
    OtherDatacenter { found: String, own: String },
    #[error(transparent)]
    Rows(#[from] Mismatch),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl Order {
    /// Plans the restore of `snapshot`. `now` is in nanoseconds since 1970.
    pub(crate) fn plan(&self, mut snapshot: Catalog, current: &Catalog, now: u64) -> Result<Plan, PlanError> {
        let is_foreign = scope::is_other_installation(&snapshot, current);
        if !self.is_forced && !scope::is_unused(current, now) {
            if is_foreign {
                return Err(PlanError::OtherInstallation);
            }
            if let Some(found) = scope::other_datacenter(&snapshot, current, &self.datacenter) {
                return Err(PlanError::OtherDatacenter {
                    found: found.into(),
                    own: self.datacenter.to_string(),
                });
            }
        }
        let scope = Scope::of(&snapshot, current, self.wants_all);
        let rule = match scope {
            Scope::Written => Some(RestoreRule::Written { is_secondary: self.is_secondary }),
            // The programs that hold locks in Consul still run, and must find their locks here.
            Scope::FromConsul => None,
            Scope::Requested | Scope::OtherHistory => Some(RestoreRule::Whole),
        };
        if let Some(caller) = self.caller.as_ref().filter(|_| is_foreign || self.is_forced) {
            snapshot = scope::with_token(&snapshot, caller)?;
        }

        let after = |snapshot: &Catalog| current.after_restore(snapshot.with_copied_hosts(current), rule);
        let locked_prefixes = differences::locked_prefixes(current);
        let mut report = Report { scope, locked_prefixes, differences: Vec::new(), kept_acls: None };
        // An earlier state may have access that an operator has revoked since.
        if scope == Scope::Written && !self.wants_acls {
            report.kept_acls = Some(differences::of_acls(current, &after(&snapshot)?));
            snapshot = snapshot.without_acls();
        }
        if self.is_dry_run {
            report.differences = differences::between(current, &after(&snapshot)?);
        }
        Ok(Plan { snapshot, rule, report })
    }
}
