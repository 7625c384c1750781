//! The settings of the service mesh that an agent is started with.

use lictor_catalog::{CaSettings, Text, acl::DefaultPolicy, config_entry::ConfigEntry};

#[derive(Clone, Debug, Default, PartialEq)]
pub struct MeshSettings {
    pub is_enabled: bool,
    /// Whether client agents can get certificates from the authority.
    pub signs_agents: bool,
    /// Whether the proxies of this agent get no defaults from config entries.
    pub ignores_central_config: bool,
    /// What applies to a connection that no intention matches. With `None`, the default policy of access control applies.
    pub default_intention_policy: Option<DefaultPolicy>,
    /// The domain in the names of servers, `server.DATACENTER.DOMAIN`. The authority never signs such names.
    pub domain: Text,
    /// The settings with which a new authority starts. Later, only its API changes them.
    pub authority: CaSettings,
    /// Range of the virtual addresses. With `None`, a leader keeps the range that the datacenter has.
    pub virtual_range: Option<lictor_catalog::VirtualRange>,
    /// The datacenter that owns the config entries and the root. Empty if it is this one.
    pub primary_datacenter: Text,
    /// The config entries that a leader of the primary datacenter writes if they are missing.
    pub entries: Vec<ConfigEntry>,
}
