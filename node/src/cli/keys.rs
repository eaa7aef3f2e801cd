//! `proffer keys …`: manages API keys over HTTP, through any node of the cluster.

use std::io::Write as _;

use anyhow::Context;
use clap::Subcommand;
use clap::builder::PossibleValuesParser;
use hyper::Method;
use proffer_api::answers::api_keys::{IssuedKey, List};
use proffer_api::auth::key::KeyText;
use proffer_cluster::ports::clock::Clock;
use proffer_engine::catalog::Role;
use serde_json::{Value, json};

use crate::adapters::clock::SystemClock;
use crate::adapters::entropy::SystemEntropy;
use crate::cli::table;
use crate::client::{Client, Target, typed};

/// Arguments of `proffer keys`.
#[derive(Debug, clap::Args)]
pub struct KeysArgs {
    #[command(subcommand)]
    command: KeysCommand,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum KeysCommand {
    /// Generate an administrator key for `serve --admin-key-file`.
    ///
    /// Prints the key. Works offline.
    Draw,
    /// List the tenant's keys, without their secrets.
    List,
    /// Create a key and print it.
    ///
    /// The secret is shown only once.
    Create {
        /// Name of the key, shown in lists.
        name: String,
        /// Role to grant to the key. May be given several times.
        #[arg(long = "role", value_name = "ROLE", required = true, value_parser = roles())]
        roles: Vec<String>,
        /// Expiry time, such as 2027-01-01 or 2027-01-01T12:00:00Z. By default the key never expires.
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
        /// Create the key for this tenant. For operators only.
        #[arg(long, value_name = "TENANT")]
        of: Option<String>,
    },
    /// Create a new secret for a key and print it.
    ///
    /// Earlier secrets stay valid during the overlap.
    Rotate {
        /// Key id, as `list` shows it.
        id: String,
        /// Seconds for which the key's earlier secrets stay valid. 0 revokes them at once.
        #[arg(long, value_name = "SECONDS", default_value_t = 86_400)]
        overlap_seconds: u32,
        /// Expiry time of the new secret. Default: the key's current expiry time.
        #[arg(long, value_name = "TIME")]
        expires: Option<String>,
    },
    /// Revoke a key.
    ///
    /// When the command returns, no node accepts the key.
    Revoke {
        /// Key id, as `list` shows it.
        id: String,
    },
    /// Revoke a tenant's admin keys after a theft.
    ///
    /// For operators only. Keys with the role operator or monitor stay valid.
    RevokeAdmins {
        /// Tenant whose admin keys are revoked.
        #[arg(long, value_name = "TENANT")]
        of: String,
    },
}

fn roles() -> PossibleValuesParser {
    PossibleValuesParser::new(Role::ALL.iter().map(|role| role.as_str()))
}

impl KeysCommand {
    /// Returns the method, path and body of the command's HTTP call; `None` if the command works offline.
    fn call(&self) -> Option<(Method, String, Value)> {
        let all = "/api/v1/api-keys";
        Some(match self {
            KeysCommand::Draw => return None,
            KeysCommand::List => (Method::GET, all.to_owned(), Value::Null),
            KeysCommand::Create { name, roles, expires, of } => {
                let path = of.as_ref().map_or(all.to_owned(), |tenant| format!("/cluster/tenants/{tenant}/api-keys"));
                (Method::POST, path, json!({"name": name, "roles": roles, "expiresAt": expires}))
            }
            KeysCommand::Rotate { id, overlap_seconds, expires } => {
                let body = json!({"overlapSeconds": overlap_seconds, "expiresAt": expires});
                (Method::POST, format!("{all}/{id}/rotate"), body)
            }
            KeysCommand::Revoke { id } => (Method::DELETE, format!("{all}/{id}"), Value::Null),
            KeysCommand::RevokeAdmins { of } => {
                (Method::DELETE, format!("/cluster/tenants/{of}/admin-keys"), Value::Null)
            }
        })
    }
}

/// Runs `proffer keys`. A new key is printed alone, so that it can be piped into a secret store.
///
/// # Errors
/// When the node refuses or cannot be reached.
pub async fn run(args: KeysArgs) -> anyhow::Result<()> {
    let output = match args.command.call() {
        None => KeyText::draw(SystemClock.wall(), &SystemEntropy).as_str().to_owned(),
        Some((method, path, body)) => {
            let answer = Client::new(args.target)?.call(method, &path, &body).await?;
            match args.command {
                KeysCommand::List => list(&typed(&answer)?),
                KeysCommand::Revoke { id } => format!("revoked the API key {id}"),
                KeysCommand::RevokeAdmins { of } => format!(
                    "revoked the admin keys of {of}, except those with the role operator or monitor\n\
                     next: proffer keys create NAME --role admin --of {of}, and check the other keys with it (docs/operations/keys.md)"
                ),
                KeysCommand::Draw | KeysCommand::Create { .. } | KeysCommand::Rotate { .. } => {
                    typed::<IssuedKey<'_>>(&answer)?.key.to_owned()
                }
            }
        }
    };
    writeln!(std::io::stdout().lock(), "{output}")
        .context("cannot write to standard output (check the pipe or file that receives it)")
}

fn list(list: &List<'_>) -> String {
    let mut keys =
        table::new_table(&["id", "name", "roles", "created", "secret since", "expires", "old secrets until"]);
    for key in &list.items {
        keys.add_row([
            key.id,
            key.name,
            &key.roles.join(" "),
            &key.created_at,
            &key.rotated_at,
            key.expires_at.as_deref().unwrap_or_default(),
            key.earlier_until.as_deref().unwrap_or_default(),
        ]);
    }
    keys.to_string()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        keys: KeysArgs,
    }

    fn call(line: &str) -> Result<Option<(Method, String, Value)>, clap::Error> {
        let line = Line::try_parse_from(["keys"].into_iter().chain(line.split_whitespace()))?;
        Ok(line.keys.command.call())
    }

    #[test]
    fn each_command_is_one_call_or_none() {
        assert_eq!(call("draw").unwrap(), None);
        for (line, method, path, body) in [
            ("list", Method::GET, "/api/v1/api-keys", Value::Null),
            (
                "create shop --role channel --role viewer",
                Method::POST,
                "/api/v1/api-keys",
                json!({"name": "shop", "roles": ["channel", "viewer"], "expiresAt": null}),
            ),
            (
                "create first --role admin --of acme --expires 2027-01-01",
                Method::POST,
                "/cluster/tenants/acme/api-keys",
                json!({"name": "first", "roles": ["admin"], "expiresAt": "2027-01-01"}),
            ),
            (
                "rotate 01k --overlap-seconds 0",
                Method::POST,
                "/api/v1/api-keys/01k/rotate",
                json!({"overlapSeconds": 0, "expiresAt": null}),
            ),
            ("revoke 01k", Method::DELETE, "/api/v1/api-keys/01k", Value::Null),
            ("revoke-admins --of acme", Method::DELETE, "/cluster/tenants/acme/admin-keys", Value::Null),
        ] {
            assert_eq!(call(line).unwrap(), Some((method, path.to_owned(), body)), "{line}");
        }
        for line in ["create shop", "create shop --role king", "rotate", "revoke", "revoke-admins"] {
            assert!(call(line).is_err(), "{line}");
        }
    }

    #[test]
    fn a_list_shows_what_there_is_to_know() {
        let answer = json!({"items": [{"id": "01k", "name": "shop", "roles": ["channel", "viewer"],
            "createdAt": "A", "rotatedAt": "B", "expiresAt": null, "earlierUntil": "C"}]});
        let output = list(&typed(&answer).unwrap());
        for part in ["01k", "shop", "channel viewer", "A", "B", "C"] {
            assert!(output.contains(part), "{part}: {output}");
        }
    }
}
