//! Computes the next version of the certificate authority. All times are in seconds since 1970.
//!
//! A rotation replaces the root without breaking a connection:
//!
//! ```text
//! A is active ──> B is active, A is still trusted ──> only B is trusted
//!                 leaves of B carry the bridge A→B     (after twice the life of a leaf)
//! ```

use uuid::Uuid;

use crate::pki::{CertificateInfo, IntermediateRequest, Signer, create_key, is_key_of};
use lictor_catalog::{
    CaRoot, CaRoots, CaSettings, CaState, Catalog, Command, Intermediate, Rotation, RotationStep, Secret,
    SetCa, Text,
};
use lictor_io::random;

/// One version of the authority. Its methods change a copy, which [`Authority::command`] then writes.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Authority {
    /// Index of the stored version from which this one comes.
    index: u64,
    pub roots: CaRoots,
    pub state: CaState,
}

/// Maximum number of trusted roots. Further rotations by operators are rejected until former roots have expired.
const ROOTS_MAX: usize = 16;
/// Maximum number of secondary datacenters. Further ones get no intermediate.
const SECONDARIES_MAX: usize = 1024;
/// A root that becomes valid within this number of seconds was created by a clock that was ahead, and is replaced. A
/// later start rather means that the own clock was reset.
const EARLY_ROOT_SECS_MAX: i64 = 365 * 24 * 60 * 60;

impl Authority {
    /// Returns the stored authority, or an empty one for this datacenter.
    pub fn of(catalog: &Catalog, datacenter: &Text) -> Authority {
        let roots = catalog.ca_roots().map(|roots| CaRoots::clone(roots)).unwrap_or_default();
        let state = catalog.ca_state().map(|state| CaState::clone(state)).unwrap_or_default();
        Authority {
            index: catalog.ca_index(),
            roots,
            state: CaState { datacenter: datacenter.clone(), ..state },
        }
    }

    /// Returns the command that stores this version, unless another one was stored in the meantime.
    pub fn command(self) -> Command {
        Command::SetCa(Box::new(SetCa { cas: self.index, roots: self.roots, state: self.state }))
    }

    pub fn exists(&self) -> bool {
        !self.state.key.0.is_empty()
    }

    /// Returns whether this datacenter has the key of the active root.
    pub fn has_root_key(&self) -> bool {
        self.exists() && self.state.intermediate.is_none()
    }

    /// Returns whether this secondary datacenter has joined the mesh with these roots.
    pub fn has_joined(&self, primary: &CaRoots) -> bool {
        self.state.intermediate.is_some() && self.roots.trust_domain == primary.trust_domain
    }

    /// Returns what signs the leaves of this datacenter.
    pub fn signer(&self) -> Result<Signer, String> {
        let certificate = match (&self.state.intermediate, self.roots.active()) {
            (Some(intermediate), _) => &intermediate.certificate,
            (None, Some(root)) => &root.root_cert,
            (None, None) => return Err("CA has not finished initializing".into()),
        };
        Signer::parse(certificate, &self.state.key.0)
    }

    /// Applies settings in the primary datacenter. Creates a root if there is none, or if they ask for another one.
    pub fn configure(&mut self, mut settings: CaSettings, now: i64) -> Result<(), String> {
        let key = std::mem::take(&mut settings.private_key).0;
        let needs_bridge = !std::mem::take(&mut settings.skips_bridge);
        self.choose_trust_domain(settings.cluster_id.take())?;
        let current = if self.has_root_key() { Some(self.signer()?) } else { None };
        let is_current_key = match &current {
            Some(current) => key.is_empty() || is_key_of(&key, &current.certificate)?,
            None => false,
        };
        let former = &self.state.settings;
        let keeps_root = is_current_key
            && match (settings.root_cert.is_empty(), key.is_empty()) {
                // Responses do not contain the key, so a client that edits them sends the root alone.
                (false, _) => CertificateInfo::parse(&settings.root_cert).ok() == current.map(|it| it.info),
                (true, false) => former.root_cert.is_empty(),
                (true, true) => former.root_cert.is_empty() && former.key_kind == settings.key_kind,
            };
        if !keeps_root && !settings.root_cert.is_empty() && key.is_empty() {
            return Err("must provide a private key when providing a root cert".into());
        }
        if !keeps_root && self.roots.roots.len() >= ROOTS_MAX {
            return Err(format!("{ROOTS_MAX} roots are trusted; wait until former ones have been removed"));
        }
        self.set_settings(settings, now);
        if !keeps_root {
            self.rotate(Some(key).filter(|key| !key.is_empty()), needs_bridge, now)?;
        }
        if !self.state.settings.root_cert.is_empty() {
            // The operator's text could also contain the key.
            self.state.settings.root_cert = self.signer()?.certificate.into();
        }
        Ok(())
    }

    /// Applies settings in a secondary datacenter, whose roots are those of the primary one.
    pub fn configure_secondary(&mut self, settings: CaSettings, now: i64) {
        self.set_settings(
            CaSettings {
                root_cert: Text::default(),
                private_key: Secret::default(),
                skips_bridge: false,
                cluster_id: None,
                ..settings
            },
            now,
        );
    }

    /// Does what is due in the primary datacenter: removes former roots, and replaces a root that is near its end or
    /// not valid yet.
    pub fn maintain(&mut self, now: i64) -> Result<(), String> {
        let trusted = self.state.retired.len();
        self.state.retired.retain(|_, until| *until > now);
        if self.state.retired.len() < trusted {
            let retired = &self.state.retired;
            self.roots.roots.retain(|root| root.active || retired.contains_key(&root.id));
            if retired.is_empty() {
                self.roots.roots.iter_mut().for_each(|root| root.intermediate_certs = None);
            }
        }
        let starts_in_secs = self.roots.active().map_or(0, |root| root.not_before - now);
        let is_early = (1..=EARLY_ROOT_SECS_MAX).contains(&starts_in_secs);
        if self.state.settings.root_cert.is_empty() && (is_early || self.is_root_near_end(now)) {
            // No peer would accept a bridge from a root that is not valid yet.
            self.rotate(self.state.is_own_key.then(|| self.state.key.0.clone()), !is_early, now)?;
        }
        Ok(())
    }

    /// Does what `lictor rotate` requires: the primary datacenter replaces its root, also one from an operator, and then all
    /// datacenters let the former roots expire. [`Authority::maintain`] and [`Authority::follow`] remove them.
    pub fn obey(&mut self, rotation: &Rotation, now: i64) -> Result<(), String> {
        if self.has_root_key() && rotation.has_ended_root(&self.roots.active_root_id, RotationStep::Replace) {
            self.state.settings.root_cert = Text::default();
            self.rotate(None, true, now)?;
        }
        let ended =
            self.state.retired.iter_mut().filter(|(id, _)| rotation.has_ended_root(id, RotationStep::Drop));
        ended.for_each(|(_, until)| *until = i64::MIN);
        Ok(())
    }

    /// Returns whether the active root should be replaced: in the last fifth of its life, or earlier if leaves are long.
    pub fn is_root_near_end(&self, now: i64) -> bool {
        self.roots.active().is_some_and(|root| {
            let life = root.not_after - root.not_before;
            root.not_after - now <= (life / 5).max(2 * self.leaf_secs_max()).min(life / 2)
        })
    }

    /// Signs the intermediate of a secondary datacenter whose leaves have this life.
    pub fn sign_intermediate(
        &mut self,
        request: &str,
        datacenter: &Text,
        leaf_secs: i64,
        now: i64,
    ) -> Result<String, String> {
        let (request, signer) = (IntermediateRequest::parse(request)?, self.signer()?);
        if !self.has_root_key() {
            return Err("this datacenter has no key of a root, because it was a secondary one".into());
        }
        if !(1..=CaSettings::LEAF_SECS_MAX).contains(&leaf_secs) {
            return Err(format!("leaves cannot be valid for {leaf_secs} s; expected at most a year"));
        }
        let state = &mut self.state;
        let former = state.secondary_leaf_secs.insert(datacenter.clone(), leaf_secs);
        if state.secondary_leaf_secs.len() > SECONDARIES_MAX {
            return Err(format!("{SECONDARIES_MAX} datacenters have an intermediate already"));
        }
        if let Some(former) = former.filter(|former| *former > leaf_secs) {
            state.longer_leaves_end = state.longer_leaves_end.max(now + former);
        }
        signer.sign_intermediate(&request, &self.roots.trust_domain, now, state.settings.intermediate_secs())
    }

    /// Makes a secondary datacenter trust the roots of the primary one. Its active root stays the same, and its former
    /// roots stay trusted while their leaves can be valid.
    pub fn follow(&mut self, primary: &CaRoots, now: i64) {
        if self.roots.trust_domain != primary.trust_domain {
            return;
        }
        self.state.retired.retain(|_, until| *until > now);
        let (retired, own) = (&self.state.retired, &mut self.roots.roots);
        own.retain(|root| root.active || retired.contains_key(&root.id) || primary.root(&root.id).is_some());
        for root in &primary.roots {
            match own.iter_mut().find(|own| own.id == root.id) {
                None => own.push(CaRoot { active: false, intermediate_certs: None, ..root.clone() }),
                Some(own) if own.active && root.active => {
                    own.intermediate_certs = with_intermediate(root, self.state.intermediate.as_ref());
                }
                Some(_) => {}
            }
        }
    }

    /// Returns whether a secondary datacenter needs a new intermediate. It renews one after half of its life.
    pub fn needs_intermediate(&self, primary: &CaRoots, now: i64) -> bool {
        let (Some(intermediate), Some(root), Ok(signer)) =
            (&self.state.intermediate, primary.active(), self.signer())
        else {
            return true;
        };
        root.id != self.roots.active_root_id
            || primary.trust_domain != self.roots.trust_domain
            || signer.key_kind != self.state.settings.key_kind
            || signer.info.not_before > now
            || intermediate.leaf_secs != self.state.settings.leaf_secs()
            || (self.is_half_over(now) && signer.info.not_after < root.not_after)
    }

    /// Returns whether the certificate that signs leaves has had half of its life.
    pub fn is_half_over(&self, now: i64) -> bool {
        self.signer().is_ok_and(|Signer { info, .. }| now - info.not_before >= info.not_after - now)
    }

    /// Returns the end of the certificate that signs leaves.
    pub(super) fn signer_end(&self) -> Option<chrono::DateTime<chrono::Utc>> {
        chrono::DateTime::from_timestamp(self.signer().ok()?.info.not_after, 0)
    }

    /// Makes a secondary datacenter sign with an intermediate of the active root in `primary`.
    pub fn adopt(
        &mut self,
        primary: &CaRoots,
        certificate: &str,
        key: Secret,
        now: i64,
    ) -> Result<(), String> {
        let root = primary.active().ok_or("the primary datacenter has no active root")?;
        let signer = Signer::parse(certificate, &key.0)?;
        signer.verify(&signer.certificate, &root.root_cert, &primary.trust_domain, now)?;
        let intermediate = Intermediate {
            certificate: signer.certificate.as_str().into(),
            leaf_secs: self.state.settings.leaf_secs(),
        };
        let intermediate_certs = with_intermediate(root, Some(&intermediate));
        self.activate(
            CaRoot { signing_key_id: signer.key_id().into(), intermediate_certs, ..root.clone() },
            now,
        );
        (self.state.key, self.state.is_own_key, self.state.intermediate) = (key, false, Some(intermediate));
        self.state.settings.root_cert = Text::default();
        self.roots.trust_domain = primary.trust_domain.clone();
        self.follow(primary, now);
        Ok(())
    }

    fn set_settings(&mut self, settings: CaSettings, now: i64) {
        let former = self.state.settings.leaf_secs();
        if self.exists() && settings.leaf_secs() < former {
            self.state.longer_leaves_end = self.state.longer_leaves_end.max(now + former);
        }
        self.state.settings = settings;
    }

    /// Sets the trust domain of a new authority. Fails if an existing one has another ID.
    fn choose_trust_domain(&mut self, id: Option<Uuid>) -> Result<(), String> {
        let (wanted, current) =
            (format!("{}.consul", id.unwrap_or_else(random::id)), &self.roots.trust_domain);
        if current.is_empty() {
            self.roots.trust_domain = wanted.into();
        } else if id.is_some() && **current != wanted {
            return Err(format!("ClusterID cannot change the trust domain from {current} to {wanted}"));
        }
        Ok(())
    }

    /// Creates a root by the settings, and makes it the active one.
    fn rotate(&mut self, own_key: Option<Text>, needs_bridge: bool, now: i64) -> Result<(), String> {
        let (settings, trust_domain) = (&self.state.settings, &*self.roots.trust_domain);
        let is_own_key = own_key.is_some();
        let key = own_key.map_or_else(|| create_key(settings.key_kind).map(Text::from), Ok)?;
        let new = match &*settings.root_cert {
            "" => Signer::create_root(&key, trust_domain, now, now + settings.root_secs())?,
            certificate => Signer::parse(certificate, &key)?,
        };
        if let Some(depth) = new.depth_max.filter(|depth| *depth < 2) {
            return Err(format!(
                "the root has pathlen:{depth}; expected no limit or at least 2, for a bridge and an intermediate"
            ));
        }
        new.verify("", &new.certificate, trust_domain, now)?;
        let mut bridge = None;
        if self.has_root_key() && needs_bridge {
            let former = self.signer()?;
            // The bridge outlives the last leaf that carries it.
            let end = self.trust_end(now) + self.leaf_secs_max();
            let signed = former.sign_bridge(&new, trust_domain, now, end)?;
            new.verify(&signed, &former.certificate, trust_domain, now).map_err(|error| {
                format!(
                    "the former root cannot sign the new one; ForceWithoutCrossSigning skips that: {error}"
                )
            })?;
            bridge = (former.info.not_after > now).then(|| vec![signed.into()]);
        }
        let (key_type, private_key_bits) = new.key_kind.type_and_bits();
        let root = CaRoot {
            id: new.info.fingerprint.as_str().into(),
            name: "Consul CA Primary Cert".into(),
            serial_number: new.info.short_serial(),
            signing_key_id: new.key_id().into(),
            external_trust_domain: trust_domain.trim_end_matches(".consul").into(),
            not_before: new.info.not_before,
            not_after: new.info.not_after,
            root_cert: new.certificate.as_str().into(),
            intermediate_certs: bridge,
            private_key_type: key_type.into(),
            private_key_bits,
            ..CaRoot::default()
        };
        if self.state.first_root.is_empty() {
            self.state.first_root = root.id.clone();
        }
        self.activate(root, now);
        (self.state.key, self.state.is_own_key, self.state.intermediate) = (Secret(key), is_own_key, None);
        Ok(())
    }

    /// Makes a root the active one. The others stay trusted for a limited time.
    fn activate(&mut self, root: CaRoot, now: i64) {
        let until = self.trust_end(now);
        if root.id != self.roots.active_root_id {
            self.state.secondary_leaf_secs.clear();
            self.state.longer_leaves_end = 0;
        }
        self.roots.roots.retain(|other| other.id != root.id);
        self.state.retired.remove(&root.id);
        for other in &mut self.roots.roots {
            self.state.retired.entry(other.id.clone()).or_insert(until);
            (other.active, other.intermediate_certs) = (false, None);
        }
        self.roots.active_root_id = root.id.clone();
        self.roots.roots.push(CaRoot { active: true, ..root });
    }

    /// Returns until when the active root must be trusted if it is replaced now. Secondary datacenters then have the
    /// life of a leaf to notice the new root.
    fn trust_end(&self, now: i64) -> i64 {
        (now + 2 * self.leaf_secs_max()).max(self.state.longer_leaves_end)
    }

    /// Returns the longest life of new leaves in any datacenter.
    fn leaf_secs_max(&self) -> i64 {
        self.state.secondary_leaf_secs.values().copied().fold(self.state.settings.leaf_secs(), i64::max)
    }
}

/// Returns the bridge of a root in the primary datacenter, if it has one, and then the intermediate.
fn with_intermediate(root: &CaRoot, intermediate: Option<&Intermediate>) -> Option<Vec<Text>> {
    let bridge = root.intermediate_certs.iter().flatten().take(1);
    let all: Vec<Text> = bridge.chain(intermediate.map(|it| &it.certificate)).cloned().collect();
    Some(all).filter(|all| !all.is_empty())
}
