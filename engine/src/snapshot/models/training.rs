//! The features that decisions log for training: the setting `trainingData`, compiled.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::catalog::{TenantCatalog, is_of_offer};
use crate::expr::Program;
use crate::snapshot::logic::lower::program;
use crate::snapshot::slots::Names;

/// The logged expressions, each with its program.
#[derive(Clone, Debug, Default)]
pub(crate) struct TrainingFeatures {
    /// The features that are the same for all offers of a decision.
    pub(crate) of_request: Vec<(Arc<str>, Program)>,
    pub(crate) of_offer: Vec<(Arc<str>, Program)>,
}

impl TrainingFeatures {
    /// Compiles the features that the setting lists, and those of the models that it lists. `None` if there are none.
    pub(crate) fn new(catalog: &TenantCatalog, names: &mut Names) -> Option<Self> {
        let setting = catalog.settings().training_data.as_ref()?;
        let configs: Vec<_> =
            setting.model_keys.iter().filter_map(|key| catalog.model_by_key(key)?.body.typed()).collect();
        let listed = setting.features.iter().map(String::as_str);
        let expressions: BTreeSet<&str> =
            listed.chain(configs.iter().flat_map(|config| config.expressions())).collect();
        let compiled = expressions.iter().filter_map(|text| Some((Arc::from(*text), program(names, text)?)));
        let (of_offer, of_request) = compiled.partition(|(text, _)| is_of_offer(catalog, text));
        (!expressions.is_empty()).then_some(TrainingFeatures { of_request, of_offer })
    }
}
