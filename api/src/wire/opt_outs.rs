//! The export of opt-outs: `GET /opt-outs` writes its lines, and an import or a restore reads them.

use proffer_cluster::client::opt_outs::ExportedOptOut;
use proffer_engine::catalog::EntityKind;
use proffer_engine::keys::{CustomerId, TenantId};
use proffer_engine::profile::command::Sharing;
use proffer_engine::time::Timestamp;

use crate::wire::profile::OptOutScope;

/// One exported opt-out. `POST /import/opt-outs` accepts the same format.
#[derive(Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct ExportedLine {
    /// The id of a customer, a visitor or an alias. An erased id is `erased:` and its keyed hash.
    pub(crate) customer_id: String,
    /// The opt-out's scope: `all`, `channel`, `category` or `offer`.
    pub(crate) scope: String,
    /// The id of the channel, category or offer.
    pub(crate) id: Option<String>,
    /// True if the entity is deleted, or exists only in a draft. Omitted otherwise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) absent: Option<bool>,
    /// The customers who have received the opt-out from this merged id, and so do not get it from a further merge.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) given_to: Vec<String>,
    /// Present if the id has the opt-out only as an alias of this customer. The id keeps it until it leads to that customer again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) inherited_from: Option<String>,
    /// The tenant that the opt-out was exported from.
    pub(crate) exported_from: String,
    /// The time of the export.
    pub(crate) exported_at: String,
}

impl ExportedLine {
    /// Converts the line to an opt-out; `None` if its scope, id or time is invalid.
    pub fn parse(self) -> Option<ExportedOptOut> {
        let target = match (OptOutScope::parse(&self.scope)?, self.id) {
            (OptOutScope::All, None) => None,
            (OptOutScope::Channel, Some(id)) => Some((EntityKind::Channel, id)),
            (OptOutScope::Category, Some(id)) => Some((EntityKind::Category, id)),
            (OptOutScope::Offer, Some(id)) => Some((EntityKind::Offer, id)),
            (OptOutScope::All, Some(_)) | (_, None) => return None,
        };
        let tenant = TenantId::new(&self.exported_from);
        let customer = CustomerId::new(&self.customer_id);
        let given_to = self.given_to.iter().map(CustomerId::new).collect();
        let sharing = Sharing { given_to, inherited_from: self.inherited_from.map(CustomerId::new) };
        Some(ExportedOptOut { tenant, customer, target, sharing, exported_at: parse_time(&self.exported_at)? })
    }
}

/// Parses an ISO 8601 time with an offset, such as the value of `exportedAt`.
pub(crate) fn parse_time(text: &str) -> Option<Timestamp> {
    text.parse::<jiff::Timestamp>().ok().map(|time| Timestamp(time.as_millisecond()))
}
