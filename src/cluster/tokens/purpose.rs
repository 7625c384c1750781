//! The purposes of the tokens that an agent uses, and their names.

/// What an agent uses a token for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TokenPurpose {
    /// HTTP requests without a token.
    Default,
    /// The node of the agent and its coordinate.
    Agent,
    /// Requests to this agent while no server can be reached.
    AgentRecovery,
    /// Services and checks in configuration files that have no token of their own.
    ConfigFileRegistration,
    /// Requests for the ACLs of the primary datacenter.
    Replication,
    /// DNS queries. Without it, they use the default token.
    Dns,
}

impl TokenPurpose {
    pub const ALL: [TokenPurpose; 6] = [
        TokenPurpose::Default,
        TokenPurpose::Agent,
        TokenPurpose::AgentRecovery,
        TokenPurpose::ConfigFileRegistration,
        TokenPurpose::Replication,
        TokenPurpose::Dns,
    ];

    /// Returns the name in the configuration, in the API and in the file of saved tokens.
    pub fn name(self) -> &'static str {
        match self {
            TokenPurpose::Default => "default",
            TokenPurpose::Agent => "agent",
            TokenPurpose::AgentRecovery => "agent_recovery",
            TokenPurpose::ConfigFileRegistration => "config_file_service_registration",
            TokenPurpose::Replication => "replication",
            TokenPurpose::Dns => "dns",
        }
    }

    /// Returns the name that older versions of Consul use in the API, and at the top level of the configuration.
    pub fn old_name(self) -> Option<&'static str> {
        match self {
            TokenPurpose::Default => Some("acl_token"),
            TokenPurpose::Agent => Some("acl_agent_token"),
            TokenPurpose::AgentRecovery => Some("acl_agent_master_token"),
            TokenPurpose::Replication => Some("acl_replication_token"),
            TokenPurpose::ConfigFileRegistration | TokenPurpose::Dns => None,
        }
    }

    /// Returns the purpose with this name, which may be an old one.
    pub fn from_name(name: &str) -> Option<TokenPurpose> {
        if name == "agent_master" {
            return Some(TokenPurpose::AgentRecovery);
        }
        TokenPurpose::ALL
            .into_iter()
            .find(|purpose| purpose.name() == name || purpose.old_name() == Some(name))
    }
}
