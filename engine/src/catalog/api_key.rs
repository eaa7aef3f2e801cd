//! API keys with their roles and expiry times (docs/adr/0027). Only MACs of secrets are stored.

use std::collections::{BTreeMap, BTreeSet};

use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_64;

use crate::catalog::command::TOKEN_MARK;
use crate::catalog::command::{NewApiKey, Role};
use crate::catalog::refusal::{Changed, Refusal, shown};
use crate::catalog::validate::common::text;
use crate::fields::fault::Faults;
use crate::limits::{API_KEYS_MAX, API_SECRETS_MAX};
use crate::time::Timestamp;

/// Id of the development key, whose secret is public. Where this key is valid, anyone can authenticate.
pub const WELL_KNOWN_KEY: &str = "dev";

/// A stored API key.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ApiKey {
    /// The key's public id, which is also part of each of its secrets.
    pub id: String,
    /// Display name.
    pub name: String,
    /// The key's roles. Roles never change, because they determine who may rotate the key's secret.
    pub roles: Vec<Role>,
    /// Time when the key was created.
    pub created_at: Timestamp,
    /// The current secret, which authenticates the key's holder.
    pub secret: ApiSecret,
    /// Previous secrets that remain valid for a while, newest first.
    pub earlier: Vec<ApiSecret>,
}

/// The stored form of a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct ApiSecret {
    /// MAC of the secret, computed with the cluster's pepper.
    pub mac: [u8; 32],
    /// Time when the secret was created.
    pub created_at: Timestamp,
    /// Expiry time of the secret; [`Timestamp::FOREVER`] if it never expires.
    pub until: Timestamp,
}

impl ApiSecret {
    /// Returns a number that tells this secret from the key's other ones.
    pub(crate) fn fingerprint(&self) -> u64 {
        xxh3_64(&self.mac)
    }
}

impl ApiKey {
    /// Returns the key's current and previous secrets.
    pub fn secrets(&self) -> impl Iterator<Item = &ApiSecret> {
        std::iter::once(&self.secret).chain(&self.earlier)
    }

    /// Returns true if this is an admin key whose current secret is valid at the given time.
    pub fn grants_admin_access(&self, at: Timestamp) -> bool {
        self.roles.contains(&Role::Admin) && self.secret.until > at
    }

    /// Returns true if the key has the admin role and no cluster role. Only operators create keys with a cluster role,
    /// so a stolen admin key cannot have created one.
    pub(crate) fn is_tenant_admin(&self) -> bool {
        self.roles.contains(&Role::Admin)
            && !self.roles.iter().any(|role| [Role::Operator, Role::Monitor].contains(role))
    }
}

/// The keys of a tenant.
#[derive(Clone, Debug, Default, PartialEq, Encode, Decode)]
pub(crate) struct ApiKeys {
    by_id: BTreeMap<String, ApiKey>,
    /// Ids of all keys ever loaded from files, so that a revoked key is not created again at the next start.
    from_files: BTreeSet<String>,
}

impl ApiKeys {
    pub(crate) fn iter(&self) -> impl Iterator<Item = &ApiKey> {
        self.by_id.values()
    }

    pub(crate) fn get(&self, id: &str) -> Option<&ApiKey> {
        self.by_id.get(id)
    }

    pub(crate) fn create(&mut self, new: &NewApiKey, at: Timestamp) -> Result<Changed, Refusal> {
        text::check_id(&new.id)?;

        let mut faults = Faults::new();
        text::check_name("name", &new.name, &mut faults);
        if new.name.contains(TOKEN_MARK) {
            faults.add_at(
                "name",
                format!("must not contain {TOKEN_MARK:?}, which is reserved for the users of an identity provider"),
            );
        }
        if new.roles.is_empty() {
            faults.add_at("roles", "must not be empty");
        }
        text::check_distinct("roles", &new.roles, &mut faults);
        if new.expires_at <= at {
            faults.add_at("expiresAt", "must be in the future");
        }
        Refusal::from_findings(faults, Faults::new())?;

        if self.by_id.contains_key(&new.id) {
            return Err(Refusal::conflict(format!(
                "the randomly generated API key id {} already exists; create the key again to get a new id",
                new.id
            )));
        }
        if self.from_files.contains(&new.id) {
            return Err(Refusal::conflict(format!(
                "the API key {} was revoked and cannot be added again; generate a new key with `proffer keys draw`",
                new.id
            )));
        }

        // Keys from files are counted apart, so a thief who fills the table cannot keep the rescue key out.
        let count = if new.is_from_file { self.from_files.len() } else { self.by_id.len() };
        if count >= API_KEYS_MAX {
            let remedy = if new.is_from_file {
                " from files; create keys through the API"
            } else {
                "; revoke an unused key first"
            };
            return Err(Refusal::conflict(format!(
                "the tenant has reached its limit of {API_KEYS_MAX} API keys{remedy}"
            )));
        }

        let key = ApiKey {
            id: new.id.clone(),
            name: new.name.clone(),
            roles: new.roles.clone(),
            created_at: at,
            secret: ApiSecret { mac: new.mac, created_at: at, until: new.expires_at },
            earlier: Vec::new(),
        };

        if new.is_from_file {
            self.from_files.insert(new.id.clone());
        }
        self.by_id.insert(new.id.clone(), key);
        Ok(Changed::plain(&new.id, Vec::new()))
    }

    /// Replaces the secret of an API key. Previous secrets expire at `earlier_until` at the latest.
    pub(crate) fn rotate(
        &mut self,
        id: &str,
        mac: [u8; 32],
        expires_at: Option<Timestamp>,
        earlier_until: Timestamp,
        at: Timestamp,
    ) -> Result<Changed, Refusal> {
        let key = self.by_id.get_mut(id).ok_or_else(|| not_found(id))?;
        let until = expires_at.unwrap_or(key.secret.until);
        if until <= at {
            return Err(Refusal::invalid("/expiresAt", "must be in the future"));
        }
        let earlier = key.secrets().map(|secret| ApiSecret { until: secret.until.min(earlier_until), ..*secret });
        let earlier: Vec<_> = earlier.filter(|secret| secret.until > at).collect();
        if earlier.len() >= API_SECRETS_MAX {
            let message = format!(
                "the API key already has {API_SECRETS_MAX} valid secrets, which is the limit; \
                 wait until one expires, or rotate with overlapSeconds set to 0"
            );
            return Err(Refusal::conflict(message));
        }
        (key.secret, key.earlier) = (ApiSecret { mac, created_at: at, until }, earlier);
        Ok(Changed::plain(id, Vec::new()))
    }

    pub(crate) fn revoke(&mut self, id: &str, at: Timestamp) -> Result<Changed, Refusal> {
        let key = self.by_id.get(id).ok_or_else(|| not_found(id))?;
        let has_other_admin = self.iter().any(|other| other.id != id && other.grants_admin_access(at));
        if key.grants_admin_access(at) && !has_other_admin {
            return Err(Refusal::conflict(
                "the last API key with the role admin cannot be revoked; \
                 create another admin key first, or rotate this one",
            ));
        }
        self.by_id.remove(id);
        Ok(Changed::plain(id, Vec::new()))
    }

    /// Removes every key for which [`ApiKey::is_tenant_admin`] holds.
    pub(crate) fn revoke_admins(&mut self) -> Result<Changed, Refusal> {
        if !self.iter().any(ApiKey::is_tenant_admin) {
            let message = "nothing was revoked: the tenant has no admin key, except for any that also have the role \
                           operator or monitor; revoke those one by one with `proffer keys revoke`";
            return Err(Refusal::conflict(message));
        }
        self.by_id.retain(|_, key| !key.is_tenant_admin());
        Ok(Changed::plain("admin-keys", Vec::new()))
    }
}

fn not_found(id: &str) -> Refusal {
    Refusal::NotFound(format!("API key {:?}", shown(id)))
}
