//! Validates offers: lifecycle, hierarchy, governance, schedule and limits.

pub(super) mod custom_fields;
pub(crate) mod fallback;
mod former_names;
pub(super) mod pacing;

use std::collections::BTreeSet;

use crate::calendar::Calendar;
use crate::catalog::caps;
use crate::catalog::entity::{
    Authored, Context, Deletion, FORCE_REMEDY, Findings, NewCategory, entity_ref_of, resolve,
};
use crate::catalog::refusal::Touched;
use crate::catalog::slug::slug;
use crate::catalog::tables::index::EntityRef;
use crate::catalog::tenant::TenantCatalog;
use crate::catalog::validate::algorithm;
use crate::catalog::validate::category::CATEGORIES_MAX;
use crate::catalog::validate::common::text;
use crate::catalog::write::apply::derive_category_id;
use crate::fields::fault::Faults;
use crate::keys::OfferKey;
use crate::limits;
use crate::model::category::{Category, SubCategory};
use crate::model::offer::{
    Budget, Cap, CapScope, CapWindow, CountOn, Eligibility, Enforcement, FrequencyCaps, Offer, OfferKind, Pacing,
    Schedule,
};
use crate::model::placement::Placement;
use crate::model::{Entity, Ref, Status};
use crate::time::Timestamp;
use crate::value::{Members, Value};

impl Authored for Offer {
    const ROWS_MAX: usize = 1_000_000;
    const UNIQUE_NAME: bool = true;
    const MERGED: &'static [&'static str] = &["budget", "eligibility", "fatigue", "frequencyCaps", "schedule"];
    const DEPENDENT: &'static [(&'static str, &'static str)] = &[
        ("categoryId", "customFields"),
        ("categoryId", "subCategoryId"),
        ("category", "customFields"),
        ("category", "subCategoryId"),
    ];

    /// Drops the stored `categoryId` if the patch names a category in `category`.
    fn forget(stored: &mut Members, patch: &Members) {
        if patch.contains_key("category") {
            stored.remove("categoryId");
        }
    }

    fn check(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        self.check_authority(context, findings);
        self.check_lifecycle(context, findings);
        former_names::record(self, context, findings);
        former_names::check_name_is_free(self, context, findings);

        let faults = &mut findings.faults;
        text::check_name("name", &self.name, faults);
        text::check_description(&self.description, faults);
        text::check_length("shortDesc", &self.short_desc, limits::TEXT_CHARS_MAX, faults);
        text::check_length("productType", &self.product_type, limits::WORD_CHARS_MAX, faults);
        text::check_range("split", self.split, 0.0, limits::SPLIT_MAX, faults);

        text::check_words("tags", &self.tags, limits::TAGS_MAX, faults);
        let mut seen = BTreeSet::new();
        self.tags.retain(|tag| seen.insert(tag.clone()));
        text::check_words("preferredSegments", &self.preferred_segments, limits::LIST_ITEMS_MAX, faults);

        self.check_mandatory(faults);
        check_eligibility(context.tenant, &self.eligibility, self.status, faults);
        check_schedule(&self.schedule, context.tenant, faults);
        check_budget(&self.budget, context.tenant, faults);
        check_frequency(&self.frequency_caps, faults);
        self.check_caps(context.tenant, faults);
        pacing::check(self, faults);
        self.check_fatigue(faults);

        self.check_tag_quota(context.tenant, findings);
        self.check_fallback(context, findings);
        self.check_hierarchy(context, findings);
    }

    fn bindings(&self) -> usize {
        self.eligibility.required_segments.len()
    }

    fn references(&self, tenant: &TenantCatalog) -> Vec<EntityRef> {
        let category = self.category_id.as_ref().and_then(|id| entity_ref_of::<Category>(tenant, id));
        let sub_category = self.sub_category_id.as_ref().and_then(|id| entity_ref_of::<SubCategory>(tenant, id));
        let placements = self.caps.iter().filter_map(|cap| cap.placement_id.as_ref());
        let placements = placements.filter_map(|id| entity_ref_of::<Placement>(tenant, id));
        category.into_iter().chain(sub_category).chain(placements).collect()
    }

    fn reindex(tenant: &mut TenantCatalog, key: OfferKey, before: Option<&Self>, after: Option<&Self>) {
        if after.is_some_and(|body| body.mandatory && body.status != Status::Archived) {
            tenant.index.mandatory.insert(key);
        } else {
            tenant.index.mandatory.remove(&key);
        }
        let competes = |body: &&Self| body.status == Status::Active && body.kind == OfferKind::General;
        if let Some(body) = before.filter(competes) {
            tenant.index.worths.remove(body.margin, body.revenue_value);
        }
        if let Some(body) = after.filter(competes) {
            tenant.index.worths.add(body.margin, body.revenue_value);
        }
        former_names::reindex(&mut tenant.index, key, before, after);
        tenant.index.retag(before.map_or(&[], |body| &body.tags), after.map_or(&[], |body| &body.tags));
    }

    fn count_loss(&self, tenant: &TenantCatalog, id: &str, now: Timestamp) -> Option<String> {
        tenant.cap_loss(id, self, now)
    }

    fn update_dependents(tenant: &mut TenantCatalog, key: OfferKey, before: Option<&Self>, after: Option<&Self>) {
        let old_caps = tenant.caps.get(key).cloned().unwrap_or_default();
        match after {
            Some(_) => tenant.define_caps(key, before.is_none()),
            None => drop(tenant.caps.remove(key)),
        }

        if before.is_some_and(|body| body.status != Status::Draft) {
            tenant.note_dropped_caps(key, &old_caps);
        }
    }

    fn touched(_: &TenantCatalog, key: OfferKey, before: Option<&Self>, after: Option<&Self>) -> Vec<Touched> {
        let (Some(before), Some(after)) = (before, after) else { return vec![Touched::Offer(key)] };
        let as_before = Offer { status: before.status, emergency_excluded: before.emergency_excluded, ..after.clone() };
        vec![if as_before == *before { Touched::Overlay(key) } else { Touched::Offer(key) }]
    }

    fn computed_members(row: &Entity<OfferKey, Self>, tenant: &TenantCatalog) -> Vec<(&'static str, Value)> {
        let category = row.body.category_id.as_ref().and_then(|id| tenant.categories.by_id(&id.0));
        vec![("category", category.map_or(Value::Null, |category| Value::text(&category.body.name)))]
    }

    fn check_deletion(row: &Entity<OfferKey, Self>, deletion: &Deletion<'_>, findings: &mut Findings) {
        if row.body.mandatory && !deletion.actor.admin {
            findings.forbidden = Some("only an admin may delete a mandatory offer".to_owned());
        }
        if row.body.emergency_excluded && !deletion.force {
            findings
                .conflicts
                .add_at("force", format!("the offer has an emergency exclusion; archive it, or {FORCE_REMEDY}"));
        }
    }

    fn unlink(&mut self, tenant: &TenantCatalog, deleted: &BTreeSet<EntityRef>) {
        let is_deleted = |entity: Option<EntityRef>| entity.is_some_and(|entity| deleted.contains(&entity));
        if is_deleted(self.category_id.as_ref().and_then(|id| entity_ref_of::<Category>(tenant, id))) {
            self.category_id = None;
            self.sub_category_id = None;
        }
        if is_deleted(self.sub_category_id.as_ref().and_then(|id| entity_ref_of::<SubCategory>(tenant, id))) {
            self.sub_category_id = None;
        }
    }
}

impl Offer {
    fn check_authority(&self, context: &Context<'_, Self>, findings: &mut Findings) {
        let was_mandatory = context.before.is_some_and(|row| row.body.mandatory);
        if (self.mandatory || was_mandatory) && !context.actor.admin {
            findings.forbidden = Some("only an admin may create or change a mandatory offer".to_owned());
        }
    }

    fn check_tag_quota(&self, tenant: &TenantCatalog, findings: &mut Findings) {
        let fresh = self.tags.iter().filter(|tag| tenant.index.tags.get(*tag).is_none()).count();
        if fresh > 0 && (tenant.index.tags.len() + fresh) as u64 > tenant.quotas().tags {
            findings.conflicts.add_at(
                "tags",
                "the quota tags is used up; reuse existing tags, or ask an operator to raise the quota",
            );
        }
    }

    fn check_lifecycle(&self, context: &Context<'_, Self>, findings: &mut Findings) {
        use Status::{Active, Archived, Draft, Paused};
        let allowed = match (context.before.map(|row| row.body.status), self.status) {
            (None, Archived) | (Some(Draft), Paused) => context.is_exported,
            (None, Draft | Active | Paused) => true,
            (Some(before), after) if before == after => true,
            (Some(Draft), Active) | (Some(Active), Paused) | (Some(Paused), Active) => true,
            (Some(Draft | Active | Paused), Archived) => true,
            (Some(Draft | Active | Paused | Archived), Draft | Active | Paused | Archived) => false,
        };
        if !allowed && !context.is_revert {
            let message = match context.before {
                None => "a new offer cannot have the status archived; create it as draft or active".to_owned(),
                Some(row) => {
                    let remedy = match row.body.status {
                        Draft => "activate or archive it instead",
                        Active | Paused => "pause or archive it instead",
                        Archived => "create a new offer instead",
                    };
                    format!(
                        "the status of an offer cannot change from {} to {}; {remedy}",
                        row.body.status.as_str(),
                        self.status.as_str()
                    )
                }
            };
            findings.conflicts.add_at("status", message);
        }
    }

    fn check_mandatory(&self, faults: &mut Faults) {
        let texts = [
            ("mandatoryReason", self.mandatory_reason.as_ref()),
            ("mandatoryApprovedBy", self.mandatory_approved_by.as_ref()),
        ];
        for (member, text) in texts {
            if self.mandatory && text.is_none_or(|text| text.trim().is_empty()) {
                faults.add_at(member, "is required when mandatory is true");
            }
            text::check_length(member, text.map_or("", String::as_str), limits::TEXT_CHARS_MAX, faults);
        }
        if self.mandatory && self.mandatory_expires_at.is_none() {
            faults.add_at("mandatoryExpiresAt", "is required when mandatory is true");
        }
    }

    fn check_fatigue(&self, faults: &mut Faults) {
        faults.within("fatigue", |faults| {
            if let Some(hours) = self.fatigue.half_life_hours {
                text::check_positive("halfLifeHours", hours, limits::HALF_LIFE_HOURS_MAX, faults);
            }
            if let Some(strength) = self.fatigue.strength {
                text::check_range("strength", strength, 0.0, limits::FATIGUE_STRENGTH_MAX, faults);
            }
        });
    }

    fn check_caps(&mut self, tenant: &TenantCatalog, faults: &mut Faults) {
        text::check_count("caps", &self.caps, limits::CAPS_MAX, faults);
        let mut keys = BTreeSet::new();
        faults.each_in("caps", self.caps.iter_mut().take(limits::CAPS_MAX), |cap, faults| {
            check_cap(cap, tenant, faults);
            if !keys.insert(caps::effective_key(cap)) {
                faults.add_at("key", "is already used by another cap of this offer; give each cap its own key");
            }
        });
    }

    /// Checks that a fallback offer has no constraints, and can still fill the slots that name it.
    fn check_fallback(&self, context: &Context<'_, Self>, findings: &mut Findings) {
        if self.kind == OfferKind::Fallback {
            let constraints = [
                ("schedule", self.schedule != Schedule::default()),
                ("eligibility", self.eligibility != Eligibility::default()),
                ("budget", self.budget != Budget::default()),
                ("caps", !self.caps.is_empty()),
                ("frequencyCaps", self.frequency_caps != FrequencyCaps::default()),
            ];
            for (member, _) in constraints.into_iter().filter(|(_, given)| *given) {
                findings.faults.add_at(
                    member,
                    "cannot be set on a fallback offer, which must always be available; remove the field",
                );
            }
            if self.mandatory {
                findings.faults.add_at("mandatory", "a fallback offer cannot be mandatory");
            }
        }

        let Some(before) = context.before else { return };
        if self.kind == OfferKind::Fallback && context.tenant.pool_of(before.key).is_some() {
            findings
                .conflicts
                .add_at("kind", "an offer with a code pool cannot be a fallback offer; delete the pool first");
        }

        if self.kind == OfferKind::Fallback && self.status == Status::Active {
            return;
        }
        if let Some((activity, _)) = fallback::activities_of(context.tenant, before.key).next() {
            let member = if self.kind == OfferKind::Fallback { "status" } else { "kind" };
            findings.conflicts.add_at(
                member,
                format!(
                    "the activity {activity} needs this offer as an active fallback offer; \
                     give the activity another fallback offer first"
                ),
            );
        }
    }

    /// Resolves the offer's category and sub-category, and checks its custom field values.
    fn check_hierarchy(&mut self, context: &Context<'_, Self>, findings: &mut Findings) {
        let tenant = context.tenant;
        let faults = &mut findings.faults;
        let mut is_known = true;
        let mut category = None;
        if let Some(reference) = &mut self.category_id {
            category = resolve::<Category>(tenant, "categoryId", reference, faults);
            is_known = category.is_some();
        }

        if let Some(name) = self.category.take() {
            let named = tenant.categories.by_name(&name);
            match (named, &self.category_id) {
                (Some(named), None) => {
                    category = Some(named.key);
                    self.category_id = Some(Ref(named.id.clone()));
                }
                (Some(named), Some(id)) => {
                    if is_known && named.id != id.0 {
                        faults.add_at(
                            "category",
                            format!(
                                "refers to the category {}, which differs from categoryId; \
                                 send only one of the two fields",
                                named.id
                            ),
                        );
                    }
                }
                (None, Some(_)) => {
                    if is_known {
                        faults.add_at(
                            "category",
                            "is not the name of the category in categoryId; send only one of the two fields",
                        );
                    }
                }
                (None, None) if tenant.categories.key_of(&name).is_some() => {
                    faults.add_at("category", "is the id of a category; send it as categoryId, or send the name");
                }
                (None, None) => {
                    text::check_name("category", &name, faults);
                    if tenant.categories.len() >= CATEGORIES_MAX {
                        faults.add_at(
                            "category",
                            format!(
                                "would create a category, but the tenant has reached its limit of {CATEGORIES_MAX} \
                                 categories; use an existing one"
                            ),
                        );
                    }
                    let slug = slug(&name, '_');
                    let id = derive_category_id(tenant, &slug);
                    self.category_id = Some(Ref(id.clone()));
                    findings.new_category = Some(NewCategory { id, slug, name });
                }
            }
        }

        if let Some(reference) = &mut self.sub_category_id
            && let Some(sub_category) = resolve::<SubCategory>(tenant, "subCategoryId", reference, faults)
        {
            let parent = &tenant.sub_categories.get(sub_category).expect("a resolved key has a row").body.category_id;
            if is_known && self.category_id.as_ref() != Some(parent) {
                faults.add_at(
                    "subCategoryId",
                    "does not belong to the offer's category; choose another sub-category, or change the category",
                );
            }
        }

        if context.is_exported || context.is_revert {
            custom_fields::check_exported_values(self, faults);
        } else if is_known {
            let is_new_category = findings.new_category.is_some();
            let schema = category.and_then(|key| tenant.categories.get(key)).map(|row| &*row.body.custom_fields);
            let schema = if is_new_category { Some(&[] as &[_]) } else { schema };
            custom_fields::check_values(self, schema, context.before, faults);
        }
    }
}

/// Checks an offer's eligibility. The model of an archived offer may have been deleted.
fn check_eligibility(tenant: &TenantCatalog, eligibility: &Eligibility, status: Status, faults: &mut Faults) {
    faults.within("eligibility", |faults| {
        if let Some(threshold) = eligibility.propensity_threshold {
            text::check_range("propensityThreshold", threshold, 0.0, 1.0, faults);
        }
        if let Some(days) = eligibility.recency {
            text::check_range("recency", days, 0.0, limits::LOOKBACK_DAYS_MAX, faults);
        }
        text::check_words("requiredSegments", &eligibility.required_segments, limits::LIST_ITEMS_MAX, faults);
        let model = eligibility.model_reference.as_deref().filter(|_| status != Status::Archived);
        algorithm::check_named(tenant, "modelReference", model, faults);
    });
}

fn check_schedule(schedule: &Schedule, tenant: &TenantCatalog, faults: &mut Faults) {
    faults.within("schedule", |faults| {
        text::check_weekdays("daysOfWeek", &schedule.days_of_week, faults);
        if let Some(window) = &schedule.time_window
            && window.start == window.end
        {
            faults.add_at("timeWindow", "start and end must differ");
        }
        if let (Some(start), Some(end)) = (&schedule.start_date, &schedule.end_date) {
            let calendar = Calendar::of(tenant.settings());
            if calendar.resolve(start) >= calendar.resolve_end(end) && !faults.allows_stale() {
                faults.add_at("endDate", "must be after startDate");
            }
        }
    });
}

fn check_budget(budget: &Budget, tenant: &TenantCatalog, faults: &mut Faults) {
    faults.within("budget", |faults| {
        text::check_limit("maxImpressions", budget.max_impressions, limits::CAP_LIMIT_MAX, faults);
        let cost = budget.cost_per_action.map(|cost| cost.0.0);
        if cost == Some(0) && budget.max_daily_budget.is_none() {
            faults.add_at("costPerAction", "must be greater than 0, or be omitted");
        } else if budget.max_daily_budget.is_some() && matches!(cost, None | Some(0)) {
            faults.add_at("costPerAction", "must be greater than 0 for a daily budget");
        } else if cost == Some(1) {
            // Shards tell money from counts by an amount above 1.
            faults.add_at("costPerAction", "must be at least 0.000002");
        }
        check_counted(&budget.count_on, tenant, faults);
        check_unpaced(&budget.count_on, budget.pacing, faults);
    });
}

fn check_frequency(frequency: &FrequencyCaps, faults: &mut Faults) {
    let limits = &frequency.per_customer;
    faults.within("frequencyCaps", |faults| {
        faults.within("perCustomer", |faults| {
            for (member, limit) in [("daily", limits.daily), ("weekly", limits.weekly), ("monthly", limits.monthly)] {
                text::check_limit(member, limit, limits::CAP_LIMIT_MAX, faults);
            }
        });
    });
}

fn check_cap(cap: &mut Cap, tenant: &TenantCatalog, faults: &mut Faults) {
    if let Some(key) = &cap.key {
        text::check_key("key", key, faults);
    }
    if let Some(placement) = &mut cap.placement_id {
        resolve::<Placement>(tenant, "placementId", placement, faults);
    }

    let rolling = caps::effective_window(cap.per, cap.window) == CapWindow::Rolling;
    let max = if rolling && cap.scope == CapScope::Profile { limits::ROLLING_TIMES } else { limits::CAP_LIMIT_MAX };
    text::check_limit("limit", Some(cap.limit), max, faults);
    text::check_window(cap.per, cap.window, faults);
    text::check_reservation_seconds(cap.reservation_seconds, faults);

    check_counted(&cap.count_on, tenant, faults);
    if cap.count_on.is_redemption() {
        if cap.enforcement == Some(Enforcement::Soft) {
            faults.add_at("enforcement", "must be strict for a cap on redemptions");
        }
        if cap.placement_id.is_some() {
            faults.add_at("placementId", "cannot be set for a cap on redemptions, which have no placement");
        }
    }
    check_unpaced(&cap.count_on, cap.pacing, faults);
}

fn check_unpaced(count_on: &CountOn, pacing: Pacing, faults: &mut Faults) {
    if count_on.is_redemption() && pacing != Pacing::Asap {
        faults.add_at("pacing", "must be asap for redemptions; to spread them, add a cap for each day");
    }
}

fn check_counted(count_on: &CountOn, tenant: &TenantCatalog, faults: &mut Faults) {
    if let CountOn::Outcome(word) = count_on
        && tenant.outcomes().get(word).is_none()
    {
        let message = || format!("must be \"decision\" or an outcome: {}", tenant.outcomes().unknown(word));
        faults.add_at_with("countOn", message);
    }
}
