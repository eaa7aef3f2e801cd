//! Logs the outcomes and values of pages that do not count, so that no money is ignored without a sign.

use std::hash::Hash;

use proffer_engine::model::settings::currency::Amount;
use proffer_engine::profile::command::DecisionId;
use proffer_engine::profile::command::trust::Trust;
use proffer_engine::profile::records::{
    Dimensions, LoggedOutcome, Origin, OutcomeKind, RecordBody, Uncounted, ValueLimit,
};

use crate::admission::sites::Rate;
use crate::limits::IGNORED_VALUE_MEMORY;
use crate::sites::visit::Visit;

/// An outcome of a page that does not count, or whose value does not.
#[derive(Clone, Copy)]
pub(super) struct Ignored {
    pub(super) source: Trust,
    pub(super) kind: OutcomeKind,
    pub(super) shown: Dimensions,
    pub(super) proposition: Option<(DecisionId, u16)>,
    /// The reason why the outcome does not count; `None` if only its value is ignored.
    pub(super) uncounted: Option<Uncounted>,
    /// The value that the page sent.
    pub(super) value: Option<Amount>,
    /// The limit that the value or its outcome has exceeded.
    pub(super) limit: Option<ValueLimit>,
}

impl Visit {
    /// Logs an ignored outcome or value. Pages repeat their reports, so the value of one `identity` is shown only once.
    pub(super) fn log_ignored(&self, ignored: Ignored, identity: impl Hash) {
        let Ignored { source, kind, shown, proposition, uncounted, value, limit } = ignored;
        let ctx = &self.ctx;

        let once = Rate::new(1, IGNORED_VALUE_MEMORY);
        let is_first = || ctx.app.ignored_values.take((ctx.view.number, &identity), once, false).is_some();
        let ignored_by = limit.filter(|_| value.is_some() && is_first());
        if ignored_by.is_none() && uncounted.is_none() {
            return;
        }

        if let Some(limit) = ignored_by {
            let remedy = match limit {
                ValueLimit::MaxValue => "it is not from 0 to the event's maxValue; if it is real, raise maxValue",
                ValueLimit::OrdersPerDay => {
                    "its sender has too many orders today; if it is real, send it from a server"
                }
                ValueLimit::CapShare => {
                    "its outcome exceeds the caller's share of a cap; if it is real, raise capPercentPerAddress or capPercentAnonymous"
                }
            };
            self.warn(limit.as_str(), format_args!("a page's value is ignored, because {remedy}"));
        }

        self.log(|day| {
            let outcome = LoggedOutcome::new(Origin { source, day }, kind, shown, proposition);
            RecordBody::Outcome(Box::new(LoggedOutcome { uncounted, value, ignored_by, ..outcome }))
        });
    }
}
