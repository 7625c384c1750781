//! The settings of an auth method of any type, and the checks of what operators write for it.

use super::{
    bind_name::fill_bind_name,
    claims::{LoginClaims, ServiceAccount},
    jwt::{JwtConfig, fetch},
    kubernetes::KubernetesConfig,
};
use lictor_catalog::{AuthMethod, BindingRule, acl::is_identity_name, filter::Filter};

pub enum MethodConfig {
    Jwt(JwtConfig),
    Kubernetes(KubernetesConfig),
}

impl MethodConfig {
    /// Reads the settings of an auth method.
    ///
    /// # Errors
    /// If they are invalid, or lictor does not support its type.
    pub fn parse(method: &AuthMethod) -> Result<MethodConfig, String> {
        match &*method.kind {
            "jwt" => JwtConfig::parse(&method.config).map(MethodConfig::Jwt),
            "kubernetes" => KubernetesConfig::parse(&method.config).map(MethodConfig::Kubernetes),
            other => {
                Err(format!("lictor does not support the type {other:?}; use \"jwt\" or \"kubernetes\""))
            }
        }
    }

    /// Returns the `Config` object of an auth method for a caller that may not see secrets.
    pub fn without_secrets(method: &AuthMethod) -> String {
        match &*method.kind {
            "kubernetes" => KubernetesConfig::without_secret(&method.config),
            _ => method.config.to_string(),
        }
    }

    /// Checks that the keys for JWTs are available. Kubernetes is not asked before the first login.
    ///
    /// # Errors
    /// If the identity provider does not respond with valid keys.
    pub async fn check_provider(&self) -> Result<(), String> {
        match self {
            MethodConfig::Jwt(config) => fetch::keys(config).await.map(drop),
            MethodConfig::Kubernetes(_) => Ok(()),
        }
    }

    /// Checks the selector and the variables of a binding rule. The catalog checks its other fields.
    ///
    /// # Errors
    /// If the rule uses something that logins with this auth method do not have.
    pub fn check_rule(&self, rule: &BindingRule) -> Result<(), String> {
        let selector = match self {
            _ if rule.selector.is_empty() => Ok(()),
            MethodConfig::Jwt(_) => Filter::<LoginClaims>::parse(&rule.selector).map(drop),
            MethodConfig::Kubernetes(_) => Filter::<ServiceAccount>::parse(&rule.selector).map(drop),
        };
        selector.map_err(|error| format!("invalid Binding Rule: Selector is invalid: {error}"))?;
        let example = |name: &str| self.has_variable(name).then(|| "x".to_string());
        let invalid = |field: &str, fault: &str| format!("Invalid Binding Rule: invalid {field}: {fault}");
        fill_bind_name(&rule.bind_name, example).map_err(|fault| invalid("BindName", &fault))?;
        let name =
            fill_bind_name(&rule.template_variable, example).map_err(|fault| invalid("BindVars", &fault))?;
        match name.is_empty() || is_identity_name(&name) {
            true => Ok(()),
            false => {
                Err(invalid("BindVars", "only lowercase alphanumeric characters, '-' and '_' are allowed"))
            }
        }
    }

    fn has_variable(&self, name: &str) -> bool {
        match self {
            MethodConfig::Jwt(config) => config.has_variable(name),
            MethodConfig::Kubernetes(_) => ServiceAccount::variable(name).is_some(),
        }
    }
}
