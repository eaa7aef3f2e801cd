//! The credentials that a node accepts at startup: the first key of a cluster, the well-known development key, or those that the cluster already has.

use anyhow::{anyhow, bail};
use proffer_api::auth::key::{KeyText, Pepper};
use proffer_cluster::requests::Changed;
use proffer_cluster::types::task;
use proffer_cluster::{Error, Handle};
use proffer_engine::catalog::{Actor, Command, NewApiKey, Op, Refusal, Role, WELL_KNOWN_KEY};
use proffer_engine::keys::TenantId;
use proffer_engine::time::Timestamp;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::limits::{ADMIT_MAX, ADMIT_PAUSE};

/// The well-known API key that a node accepts with `--dev`.
pub const DEV_KEY: &str = "proffer-dev-key";
/// The tenant that a new node starts with.
const DEV_TENANT: &str = "default";

/// The API key that a node adds to its cluster at startup.
#[derive(Debug)]
pub enum FirstKey {
    /// The publicly known [`DEV_KEY`].
    Dev,
    /// An administrator's key, which is added to the cluster's keys.
    Admin(KeyText),
    /// No new key. The cluster's keys stay as they are.
    Kept,
}

/// A node's [`FirstKey`] while it is being written to the catalog.
#[derive(Debug)]
pub struct PendingFirstKey(Option<oneshot::Receiver<anyhow::Error>>);

impl FirstKey {
    /// Returns true if the cluster must accept the development key, false if it must not, and `None` if either is fine.
    pub fn is_open(&self) -> Option<bool> {
        match self {
            FirstKey::Dev => Some(true),
            // It closes the cluster.
            FirstKey::Admin(_) => None,
            FirstKey::Kept => Some(false),
        }
    }
}

impl PendingFirstKey {
    /// Makes the cluster accept the API key `first`, and revokes the well-known [`DEV_KEY`] if `first` is an
    /// administrator's key. If the catalog cannot be written within `ADMIT_MAX`, returns anyway and keeps retrying in
    /// the background.
    ///
    /// # Errors
    /// If the cluster's keys contradict the node's options: for example, the cluster accepts [`DEV_KEY`], and the node
    /// was started with neither `--dev` nor an administrator's key.
    pub async fn begin(handle: Handle, first: FirstKey) -> anyhow::Result<Self> {
        let (refuse, mut refused) = oneshot::channel();
        task::spawn(async move {
            loop {
                match ensure_first_key(&handle, &first).await {
                    Ok(()) => return,
                    Err(error) if error.downcast_ref().is_some_and(Error::retryable) => sleep(ADMIT_PAUSE).await,
                    Err(error) => return drop(refuse.send(error)),
                }
            }
        });
        match timeout(ADMIT_MAX, &mut refused).await {
            Ok(Ok(error)) => Err(error),
            Ok(Err(_)) => Ok(PendingFirstKey(None)),
            Err(_) => {
                tracing::warn!(
                    "cannot check or update the API keys at startup, because the catalog is unavailable; \
                     the node keeps retrying, so act only if this persists: check that a majority of the nodes is up"
                );
                Ok(PendingFirstKey(Some(refused)))
            }
        }
    }

    /// Resolves with an error if the background retries of [`PendingFirstKey::begin`] fail permanently, because the
    /// cluster's keys contradict the node's options. Otherwise never resolves.
    pub async fn refused(&mut self) -> anyhow::Error {
        if let Some(refused) = &mut self.0
            && let Ok(error) = refused.await
        {
            return error;
        }
        self.0 = None;
        std::future::pending().await
    }
}

async fn ensure_first_key(handle: &Handle, first: &FirstKey) -> anyhow::Result<()> {
    let deadline = Instant::now() + ADMIT_MAX;
    // From here on the keys that are known are those in force.
    handle.leased(deadline).await?;
    let at = handle.time()?;
    let tenant = TenantId::new(DEV_TENANT);
    let change = async |op| {
        let command = Command { tenant: tenant.clone(), actor: Actor::system("start"), at, op };
        handle.change(command, deadline).await
    };

    let is_known = |id: &str| handle.authored(&tenant).is_some_and(|catalog| catalog.api_key(id).is_some());
    if !matches!(first, FirstKey::Kept) && handle.authored(&tenant).is_none() {
        accept_known(change(Op::CreateTenant).await)?;
    }

    let pepper = Pepper::of_cluster(&handle.secret());
    let new = |id: &str, name: &str, secret: &str| NewApiKey {
        id: id.to_owned(),
        name: name.to_owned(),
        roles: Role::ALL.to_vec(),
        mac: pepper.mac(secret.as_bytes()),
        expires_at: Timestamp::FOREVER,
        is_from_file: false,
    };

    match first {
        FirstKey::Dev => {
            let new = new(WELL_KNOWN_KEY, WELL_KNOWN_KEY, DEV_KEY);
            if handle.verify_api_key(&new.mac)?.is_some() {
                return Ok(());
            }

            let is_closed = handle.authored(&tenant).is_some_and(|catalog| catalog.api_keys().next().is_some());
            if is_closed && !handle.other_nodes().is_empty() {
                bail!(
                    "--dev would make every node of this secured cluster accept the public development key; \
                     start the node without --dev"
                );
            }

            // Somebody may have given it another secret.
            let rotate = Op::RotateApiKey {
                id: WELL_KNOWN_KEY.to_owned(),
                mac: new.mac,
                expires_at: Some(Timestamp::FOREVER),
                earlier_until: at,
            };
            accept_known(change(if is_known(WELL_KNOWN_KEY) { rotate } else { Op::CreateApiKey(new) }).await)?;
        }
        FirstKey::Admin(key) => {
            if !is_known(key.id()) {
                let new = NewApiKey { is_from_file: true, ..new(key.id(), "admin", key.as_str()) };
                match change(Op::CreateApiKey(new)).await {
                    // Another node may have been started with the same file.
                    Err(Error::Refused(refusal)) if !is_known(key.id()) => {
                        tracing::warn!(
                            %refusal,
                            "the key in --admin-key-file is ignored, because the cluster refused to add it"
                        );
                    }
                    made => accept_known(made)?,
                }
            }

            if is_known(WELL_KNOWN_KEY) {
                match change(Op::RevokeApiKey { id: WELL_KNOWN_KEY.to_owned() }).await {
                    Err(Error::Refused(Refusal::Conflict { .. })) => return Err(dev_key_error()),
                    revoked => accept_known(revoked)?,
                }
            }
        }
        FirstKey::Kept if is_known(WELL_KNOWN_KEY) => return Err(dev_key_error()),
        FirstKey::Kept => {}
    }
    Ok(())
}

fn dev_key_error() -> anyhow::Error {
    anyhow!(
        "this cluster accepts the public development key; start with a new key in --admin-key-file FILE (from \
         `proffer keys draw > FILE`) to revoke the development key, or with --dev to keep it"
    )
}

/// Ignores conflict and not-found errors, which mean that another node has already made the same change.
fn accept_known(changed: Result<Changed, Error>) -> Result<(), Error> {
    match changed {
        Ok(_) | Err(Error::Refused(Refusal::NotFound(_) | Refusal::Conflict { .. })) => Ok(()),
        Err(error) => Err(error),
    }
}
