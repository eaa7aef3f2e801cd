//! The identity provider: its options, and its keys in a file that is read again whenever it changes (docs/adr/0036, 0066).

use std::path::PathBuf;

use anyhow::{Context, anyhow, bail, ensure};
use proffer_api::auth::jwt::{ClaimMapping, Issuer, ROLES_CLAIM};
use proffer_console::SignIn;
use proffer_engine::catalog::Role;

/// The options of `proffer serve` that configure an identity provider.
#[derive(Clone, Debug, clap::Args)]
pub struct ProviderArgs {
    /// Keys of an identity provider, as a JSON Web Key Set. A caller with a token signed by these keys is authenticated as the identity that the
    /// token names. Changes to the file take effect within ten seconds. Use the same keys on all nodes of a cluster.
    #[arg(long, value_name = "FILE")]
    jwks: Option<PathBuf>,
    /// Required issuer (`iss`) of the identity provider's tokens.
    #[arg(long, value_name = "URL")]
    jwt_issuer: Option<String>,
    /// Required audience (`aud`) of the identity provider's tokens.
    #[arg(long, value_name = "NAME")]
    jwt_audience: Option<String>,
    /// Claim with a caller's roles, groups or app roles. A dot reaches into an object. Any claim but the default needs --jwt-role.
    #[arg(long, value_name = "CLAIM", default_value = ROLES_CLAIM)]
    jwt_roles_claim: String,
    /// Grants a role to callers who have a value in that claim, as in `marketing=editor`. Repeat it, or separate pairs by commas.
    /// Other values then grant nothing.
    #[arg(long, value_name = "VALUE=ROLE", value_delimiter = ',', value_parser = parse_grant)]
    jwt_role: Vec<(String, Role)>,
    /// Tenant of all callers with a token [default: the token's claim `proffer_tenant`].
    #[arg(long, value_name = "TENANT")]
    jwt_tenant: Option<String>,
    /// Claim, such as `email`, that is shown beside a caller's subject in approvals and in the audit trail.
    #[arg(long, value_name = "CLAIM")]
    jwt_name_claim: Option<String>,
    /// Id of the Studio's public client at the provider. It turns on sign-in by OpenID Connect.
    #[arg(long, value_name = "ID")]
    oidc_client_id: Option<String>,
    /// Scopes that the Studio asks for, separated by spaces.
    #[arg(long, value_name = "SCOPES", default_value = "openid profile email")]
    oidc_scope: String,
    /// The provider's token endpoint. Give it only if its host differs from that of --jwt-issuer.
    #[arg(long, value_name = "URL")]
    oidc_token_url: Option<String>,
}

impl ProviderArgs {
    /// Returns the provider whose tokens the node accepts, if the options name one.
    ///
    /// # Errors
    /// When the options contradict each other.
    pub fn jwks(&self) -> anyhow::Result<Option<Jwks>> {
        let mapping = ClaimMapping {
            name_claim: self.jwt_name_claim.clone(),
            roles_claim: self.jwt_roles_claim.clone(),
            roles: self.jwt_role.clone(),
            tenant: self.jwt_tenant.clone(),
            client: self.oidc_client_id.clone().filter(|client| Some(client) == self.jwt_audience.as_ref()),
        };
        ensure!(
            mapping.roles_claim == ROLES_CLAIM || !mapping.roles.is_empty(),
            "--jwt-roles-claim needs --jwt-role: otherwise any group named admin would grant that role; add one for \
             each group, as in --jwt-role marketing=editor"
        );
        match (self.jwks.clone(), self.jwt_issuer.clone(), self.jwt_audience.clone()) {
            (Some(file), Some(issuer), Some(audience)) => Ok(Some(Jwks { file, issuer, audience, mapping })),
            (None, None, None) if mapping == ClaimMapping::default() && self.oidc_client_id.is_none() => Ok(None),
            _ => bail!(
                "--jwks, --jwt-issuer and --jwt-audience must be set together, and the other --jwt and --oidc options \
                 need them; take the key set, issuer and audience from your identity provider, or remove all these \
                 options"
            ),
        }
    }

    /// Returns the settings of the Studio's sign-in, if the options turn it on.
    ///
    /// # Errors
    /// When the options contradict each other, or a URL is not fit for sign-in.
    pub fn sign_in(&self) -> anyhow::Result<Option<SignIn>> {
        let Some((jwks, client_id)) = self.jwks()?.zip(self.oidc_client_id.as_deref()) else { return Ok(None) };
        let sign_in =
            SignIn::new(&jwks.issuer, self.oidc_token_url.as_deref(), client_id, &self.oidc_scope, &jwks.audience);
        sign_in.map(Some).map_err(anyhow::Error::msg)
    }
}

/// Parses `VALUE=ROLE`. The value may have equal signs of its own.
fn parse_grant(text: &str) -> Result<(String, Role), String> {
    let grant = text.rsplit_once('=').and_then(|(value, role)| Some((value.to_owned(), Role::parse(role)?)));
    grant.filter(|(value, _)| !value.is_empty()).ok_or_else(|| {
        let roles: Vec<_> = Role::ALL.iter().map(|role| role.as_str()).collect();
        format!("must be VALUE=ROLE, with one of the roles {}", roles.join(", "))
    })
}

/// An identity provider whose tokens are accepted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Jwks {
    /// File with the provider's keys, as a JSON Web Key Set.
    pub file: PathBuf,
    /// The provider's issuer name.
    pub issuer: String,
    /// The audience that tokens must name.
    pub audience: String,
    /// The way in which claims become a name, a tenant and roles.
    pub mapping: ClaimMapping,
}

impl Jwks {
    /// Reads the provider's keys.
    ///
    /// # Errors
    /// When the file has no key that can verify a token.
    pub fn read(&self) -> anyhow::Result<Issuer> {
        let file = self.file.display();
        let keys = std::fs::read(&self.file).with_context(|| format!("cannot read the --jwks file {file}"))?;
        Issuer::read(&keys, &self.issuer, &self.audience, self.mapping.clone())
            .map_err(|why| anyhow!("cannot use the --jwks file {file}: {why}"))
    }
}
