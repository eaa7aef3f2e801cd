//! `/change-sets`: drafts, approves, publishes and reverts lists of changes (docs/reference/change-sets.md).

use std::sync::Arc;

use axum::http::StatusCode;
use proffer_cluster::requests::Changed;
use proffer_cluster::{Outcome, TenantView};
use proffer_engine::calendar::iso;
use proffer_engine::catalog::change_sets::{
    Change, ChangeSet, ChangeSetStatus, Piece, SetAction, Signature, Subject, When, Write, WriteCounts,
};
use proffer_engine::catalog::write::probes::CustomerReads;
use proffer_engine::catalog::{Catalog, Op, TenantCatalog};
use proffer_engine::fields::fault::Faults;
use proffer_engine::fields::moment::Moment;
use proffer_engine::fields::record::{Field, Record};
use proffer_engine::keys::Revision;
use proffer_engine::time::Timestamp;
use proffer_engine::value::Value;
use proffer_engine::{codec, record};

use crate::auth::access::{APPROVE, Content, DRAFT, READ, Route, Takes, WRITE, allows, bulk, route, write};
use crate::auth::tags;
use crate::context::request::{HandlerResult, RequestContext, typed};
use crate::gate::Routes;
use crate::handlers::catalog::entities::{check_unmarked, describe_changed, entity_response, if_match, new_id};
use crate::handlers::pages::limit;
use crate::handlers::pausing::{run_if_in_time, run_while_wanted, run_with_pauses};
use crate::handlers::schedules;
use crate::handlers::warnings::{self, Checks};
use crate::ids::entity_id;
use crate::limits::{
    LAST_WORD, LISTED_BYTES_MAX, LOST_RETRY_AFTER_MS, PAGE_DEFAULT, SET_CHANGES_LISTED, SMALL_BODY_BYTES,
};
use crate::problem::Problem;
use crate::response::{at_revision, json_ok, no_content};
use crate::wire::value::Json;

const ID_PREFIX: &str = "chg_";

/// The change set that a call has stored.
#[derive(Clone, Debug, schemars::JsonSchema, serde::Serialize, serde::Deserialize)]
pub struct ChangeSetLink {
    /// Id of the change set.
    pub id: String,
    /// `published`, or `inReview` if the set needs an approval. A repeated import may find it `approved` or `scheduled`.
    pub status: String,
    /// Identifies the set's content. An approval needs it.
    pub hash: String,
    /// The path of the set's page in the Studio.
    pub url: String,
    /// False if the set cannot be reverted.
    pub revertible: bool,
}

impl ChangeSetLink {
    pub(crate) fn of(set: &ChangeSet) -> Self {
        let url = format!("/console#/changes?id={}", set.id);
        ChangeSetLink {
            id: set.id.clone(),
            status: set.status().as_str().to_owned(),
            hash: set.hash.clone(),
            url,
            revertible: set.is_revertible,
        }
    }
}

record! {
    /// A new change set.
    pub struct NewChangeSet {
        /// Display name.
        pub name: String => "name",
        /// The changes, in any order. A change may name an entity that another one creates.
        pub changes: Vec<Change> => "changes",
        /// Id of an unpublished set to build on. The new set is validated on top of it, and cannot be published before it.
        pub after: Option<String> => "after" = None,
    }
}

record! {
    /// An edit of a change set.
    pub struct ChangeSetEdit {
        /// The new display name.
        pub name: Option<String> => "name" = None,
        /// The changes that replace all stored ones.
        pub changes: Option<Vec<Change>> => "changes" = None,
    }
}

record! {
    /// An approval of a change set.
    pub struct Approval {
        /// The `hash` of the change set as you have reviewed it.
        pub hash: String => "hash",
    }
}

record! {
    /// A rejection of a change set.
    pub struct Rejection {
        /// The reason, for the set's authors.
        pub comment: String => "comment" = String::new(),
    }
}

record! {
    /// The options of a publication.
    pub struct Publication {
        /// The `hash` of the change set as you have reviewed it. The call fails if the set was edited since.
        pub hash: Option<String> => "hash" = None,
        /// The time at which to publish. A date or a time without an offset is in your tenant's time zone.
        pub at: Option<Moment> => "at" = None,
    }
}

record! {
    /// The author and time of an action on a change set.
    pub struct ChangeSetEvent {
        /// The name of an API key, or `jwt:` followed by the subject of a token.
        pub by: String => "by",
        /// Time of the action.
        pub at: String => "at",
    }
}

record! {
    /// The effect of a change set on one entity, or on the settings.
    pub struct ChangeSetEffect {
        /// The entity's kind as it appears in paths, `settings` or `rows`.
        pub kind: String => "kind",
        /// Id of the entity.
        pub id: Option<String> => "id" = None,
        /// Name of the entity.
        pub name: String => "name",
        /// The old values of the fields that change. Null for a new entity.
        pub before: Value => "before" = Value::Null,
        /// The new values of the fields that change. Null for a deleted entity.
        /// Until the set is published, both sides also have the fields that it sets to their current values.
        pub after: Value => "after" = Value::Null,
        /// A warning for each cap, budget or metric of the entity that restarts its count, or may do so at publication.
        pub restarts: Vec<String> => "restarts" = Vec::new(),
    }
}

record! {
    /// The number of a change set's effects of one kind.
    pub struct ChangeSetCounts {
        /// The `kind` of the effects.
        pub kind: String => "kind",
        /// Number of new entities.
        pub created: u32 => "created",
        /// Number of updated entities.
        pub updated: u32 => "updated",
        /// Number of deleted entities.
        pub deleted: u32 => "deleted",
    }
}

record! {
    /// A list of changes that is published as a whole.
    pub struct StoredChangeSet {
        /// Id of the change set.
        pub id: String => "id",
        /// Display name.
        pub name: String => "name",
        /// The set's stage.
        pub status: ChangeSetStatus => "status",
        /// Identifies the set's content. Each edit changes it.
        pub hash: String => "hash",
        /// Id of the set that this set builds on.
        pub after: Option<String> => "after" = None,
        /// The number of effects of each kind.
        pub summary: Vec<ChangeSetCounts> => "summary",
        /// Number of all changes.
        pub change_count: u32 => "changeCount",
        /// Number of all effects.
        pub effect_count: u32 => "effectCount",
        /// The changes, with the ids of new entities and the revisions of existing ones.
        /// Null in lists, and if the set has more than 1,000 changes or 4 MiB of them.
        pub changes: Option<Vec<Change>> => "changes" = None,
        /// Up to 100 of the entities that the set writes, including the dependents of a deletion. Lists leave them out.
        pub effects: Option<Vec<ChangeSetEffect>> => "effects" = None,
        /// Likely mistakes, and consequences that a reviewer should know. Lists leave them out.
        pub warnings: Option<Vec<String>> => "warnings" = None,
        /// False if the set cannot be reverted. `warnings` has the reason.
        pub revertible: bool => "revertible",
        /// Everybody who has created or edited the set.
        pub authors: Vec<String> => "authors",
        /// The approval of the current content.
        pub approved: Option<ChangeSetEvent> => "approved" = None,
        /// The last rejection, until the set is submitted or approved again.
        pub rejected: Option<ChangeSetEvent> => "rejected" = None,
        /// The comment of that rejection.
        pub comment: Option<String> => "comment" = None,
        /// The time at which a scheduled set will be published.
        pub publish_at: Option<String> => "publishAt" = None,
        /// The reason why the set lost its schedule, until it is published, scheduled or unscheduled.
        pub suspension: Option<String> => "suspension" = None,
        /// The reason why the set conflicts with the catalog or will fail at its time. Otherwise, and in lists, `suspension`.
        pub problem: Option<String> => "problem" = None,
        /// The publication.
        pub published: Option<ChangeSetEvent> => "published" = None,
        /// The catalog revision that the publication made.
        pub published_revision: Option<u64> => "publishedRevision" = None,
        /// Only in a 202 response: the amount by which units in use still exceed a lowered limit.
        pub over_by: Option<u64> => "overBy" = None,
        /// Id of the set that this set reverts.
        pub reverts: Option<String> => "reverts" = None,
        /// Id of the set that has reverted this set.
        pub reverted_by: Option<String> => "revertedBy" = None,
        /// Time when the set was created.
        pub created_at: String => "createdAt",
        /// Time of the last action on the set.
        pub updated_at: String => "updatedAt",
        /// The set's revision, for `If-Match`.
        pub revision: u64 => "revision",
    }
}

record! {
    /// A page of change sets.
    pub struct ChangeSetPage {
        /// The change sets of this page.
        pub items: Vec<StoredChangeSet> => "items",
        /// Cursor of the next page; null on the last page.
        pub next_cursor: Option<String> => "nextCursor" = None,
    }
}

record! {
    /// A page of a change set's effects.
    pub struct EffectPage {
        /// The effects of this page.
        pub items: Vec<ChangeSetEffect> => "items",
        /// Cursor of the next page; null on the last page.
        pub next_cursor: Option<String> => "nextCursor" = None,
    }
}

record! {
    /// A page of a change set's changes.
    pub struct ChangePage {
        /// The changes of this page.
        pub items: Vec<Change> => "items",
        /// Cursor of the next page; null on the last page.
        pub next_cursor: Option<String> => "nextCursor" = None,
    }
}

impl EffectPage {
    fn of(set: &ChangeSet, start: u32, limit: usize, kind: Option<&str>) -> Self {
        let effect = |write: &Write| {
            let [before, after] = set.reviewed(write);
            let (kind, id) = write.subject.kind_and_id();
            let kind = kind.to_owned();
            let id = id.map(str::to_owned);
            ChangeSetEffect { kind, id, name: write.name().to_owned(), before, after, restarts: write.restarts.clone() }
        };

        let writes = (0_u32..).zip(set.content.writes()).skip(start as usize);
        let wanted = writes.filter(|(_, write)| kind.is_none_or(|kind| write.subject.kind_and_id().0 == kind));
        let (items, next_cursor) = page(set, wanted.map(|(place, write)| (place, effect(write))), limit);
        EffectPage { items, next_cursor }
    }
}

impl ChangePage {
    fn of(set: &ChangeSet, start: u32, limit: usize) -> Self {
        let changes = (start..set.content.change_count()).filter_map(|place| Some((place, set.content.change(place)?)));
        let (items, next_cursor) = page(set, changes, limit);
        ChangePage { items, next_cursor }
    }
}

/// Returns the items that fit on one page, and the cursor of the next page. Each item comes with its place in `set`.
fn page<T: Field>(set: &ChangeSet, all: impl Iterator<Item = (u32, T)>, limit: usize) -> (Vec<T>, Option<String>) {
    let mut items = Vec::new();
    let mut bytes = 0;
    for (place, item) in all {
        if items.len() == limit || bytes >= LISTED_BYTES_MAX {
            return (items, Some(format!("{}-{place}", content_tag(set))));
        }
        bytes += codec::encoded_len(&item.write());
        items.push(item);
    }
    (items, None)
}

/// Returns the part of a cursor that changes with the set's content. A publication replaces the effects, but not the hash.
fn content_tag(set: &ChangeSet) -> String {
    format!("{}{}", set.hash, u8::from(set.publication.is_some()))
}

/// Returns the place in `set` at which the requested page starts.
fn page_start(ctx: &RequestContext, set: &ChangeSet) -> Result<u32, Problem> {
    let Some(cursor) = ctx.query.get("cursor") else { return Ok(0) };
    let parts = cursor.split_once('-').and_then(|(tag, place)| Some((tag, place.parse::<u32>().ok()?)));
    let (tag, place) =
        parts.ok_or_else(|| Problem::invalid("/query/cursor", "must be the nextCursor of the previous page"))?;

    if tag != content_tag(set) {
        let message = "the change set was edited or published after the previous page; start again without a cursor";
        return Err(Problem::Conflict { message: message.to_owned(), faults: Vec::new() });
    }
    Ok(place)
}

impl StoredChangeSet {
    fn listed(set: &ChangeSet) -> Self {
        let event = |Signature { actor, at, .. }: &Signature| ChangeSetEvent { by: actor.name.clone(), at: iso(*at) };
        let counts = |(kind, counts): (&String, &WriteCounts)| {
            let WriteCounts { created, updated, deleted } = *counts;
            ChangeSetCounts { kind: kind.clone(), created, updated, deleted }
        };

        StoredChangeSet {
            id: set.id.clone(),
            name: set.name.clone(),
            status: set.status(),
            hash: set.hash.clone(),
            after: set.after.clone(),
            summary: set.summary.iter().map(counts).collect(),
            change_count: set.content.change_count(),
            effect_count: set.content.write_count(),
            changes: None,
            effects: None,
            warnings: None,
            revertible: set.is_revertible,
            authors: set.authors.iter().map(|author| author.name.clone()).collect(),
            approved: set.approval.as_ref().map(event),
            rejected: set.rejection.as_ref().map(|(signature, _)| event(signature)),
            comment: set.rejection.as_ref().map(|(_, comment)| comment.clone()),
            publish_at: set.publish_at().map(iso),
            suspension: set.suspension.clone(),
            problem: set.suspension.clone(),
            published: set.publication.as_ref().map(|(signature, _)| event(signature)),
            published_revision: set.publication.as_ref().map(|(_, revision)| revision.0),
            over_by: None,
            reverts: set.reverts.clone(),
            reverted_by: set.reverted_by.clone(),
            created_at: iso(set.created_at),
            updated_at: iso(set.updated_at),
            revision: set.revision.0,
        }
    }

    /// Describes a set in full. An unpublished one is tried against the catalog of `view`, and against the stored profiles.
    async fn whole(ctx: &RequestContext, view: &Arc<TenantView>, set: &Arc<ChangeSet>, checks: Checks) -> Value {
        let mut listed = Self::listed(set);
        let mut found = view.catalog.warnings_of_set(set);
        if set.publication.is_none() {
            found.extend(warnings::of_unpublished(ctx, set, checks).await);

            let view = Arc::clone(view);
            let set = Arc::clone(set);
            let now = ctx.now();
            let task = run_if_in_time(ctx, move |_, is_wanted| {
                (view.catalog.overlap_warnings(&set), reads_of(&view, &set, now, is_wanted))
            });

            // The action may have been applied already, so a busy node leaves these checks out instead of failing.
            let unchecked = "the change set could not be compared with the catalog in time; read the set again";
            let (overlaps, reads) =
                task.await.unwrap_or_else(|| (vec![unchecked.to_owned()], Ok(CustomerReads::default())));
            found.extend(overlaps);
            match reads {
                Ok(reads) => found.extend(warnings::of_reads(ctx, &reads).await),
                Err(conflict) => listed.problem = Some(conflict),
            }
        }

        // After an action, `view` is newer than the request's own.
        if view.revision != ctx.view.revision {
            let mut caused = view.catalog.scheduled_loss_warnings(&ctx.view.catalog, Some(&set.id));
            caused.retain(|warning| !found.contains(warning));
            found.extend(caused);
        }

        if checks.schedule || set.schedule.is_some() {
            let failing = schedules::failing_in(ctx, &view.catalog).await;
            // A scheduled set is judged by the catalog at its time, not by today's.
            if set.schedule.is_some() {
                let own = failing.iter().flatten().find(|failing| failing.set.id == set.id);
                listed.problem = own.map(|own| own.problem.clone());
            }
            found.extend(schedules::warnings(failing));
        }

        let is_short = listed.change_count as usize <= SET_CHANGES_LISTED;
        let first_page = is_short.then(|| ChangePage::of(set, 0, SET_CHANGES_LISTED));
        let changes = first_page.filter(|page| page.next_cursor.is_none()).map(|page| page.items);
        let effects = Some(EffectPage::of(set, 0, PAGE_DEFAULT, None).items);
        StoredChangeSet { changes, effects, warnings: Some(found), ..listed }.write()
    }
}

/// Returns the customer data that a set's entities read, or the reason why the set conflicts with the catalog.
fn reads_of(
    view: &TenantView,
    set: &ChangeSet,
    now: Timestamp,
    is_wanted: &dyn Fn() -> bool,
) -> Result<CustomerReads, String> {
    let mut reads = CustomerReads::default();
    let Some(after) = view.catalog.preview(&view.tenant, set, now, is_wanted)? else { return Ok(reads) };
    for write in set.content.writes() {
        if let Subject::Entity(kind, id) = &write.subject {
            reads.add(&after, *kind, id, &write.difference().1);
        }
    }
    Ok(reads)
}

/// Adds the routes of change sets.
pub(crate) fn routes(routes: Routes) -> Routes {
    let all = "/api/v1/change-sets";
    let one = "/api/v1/change-sets/{id}";
    let set = Content::Read(StoredChangeSet::shape);
    let action = |path, access| write("POST", path, access).answers(&[200], set);

    routes
        .tag(tags::CHANGE_SETS)
        .on(
            route("GET", all, READ)
                .summary("List change sets")
                .description("Returns a page of change sets without their changes, newest first.")
                .query(&["status", "limit", "cursor"])
                .answers(&[200], Content::Read(ChangeSetPage::shape)),
            list,
        )
        .on(
            bulk("POST", all, DRAFT)
                .running_change_set()
                .summary("Create a change set")
                .description("Validates a list of changes, and stores it as a draft. Customers see none of it yet.")
                .query(&["dryRun"])
                .request(Takes::Whole(NewChangeSet::shape))
                .answers(&[200, 201], set),
            create,
        )
        .on(
            route("GET", one, READ)
                .summary("Get a change set")
                .description(
                    "Returns a change set with its summary and first effects. The `ETag` header holds its revision.",
                )
                .answers(&[200], set),
            get,
        )
        .on(
            route("GET", "/api/v1/change-sets/{id}/effects", READ)
                .summary("List a change set's effects")
                .description("Returns a page of the entities that the set writes, with their old and new values.")
                .query(&["kind", "limit", "cursor"])
                .answers(&[200], Content::Read(EffectPage::shape)),
            list_effects,
        )
        .on(
            route("GET", "/api/v1/change-sets/{id}/changes", READ)
                .summary("List a change set's changes")
                .description("Returns a page of the set's changes, in the order in which they were sent.")
                .query(&["limit", "cursor"])
                .answers(&[200], Content::Read(ChangePage::shape)),
            list_changes,
        )
        .on(
            Route { conditional: true, ..bulk("PUT", one, DRAFT) }
                .running_change_set()
                .summary("Edit a change set")
                .description(
                    "Replaces the name or the changes, and makes you an author. An edit voids the approval, and \
                     suspends a scheduled set.",
                )
                .request(Takes::Whole(ChangeSetEdit::shape))
                .answers(&[200], set),
            edit,
        )
        .on(
            write("DELETE", one, DRAFT)
                .summary("Discard a change set")
                .description("Deletes an unpublished change set. Unschedule a scheduled or suspended one first."),
            discard,
        )
        .on(
            action("/api/v1/change-sets/{id}/submit", DRAFT)
                .summary("Ask for approval")
                .description("Gives the change set the status `inReview`, by which approvers find it."),
            submit,
        )
        .on(
            action("/api/v1/change-sets/{id}/approve", APPROVE)
                .running_change_set()
                .summary("Approve a change set")
                .description("Approves the content that has the given hash. An author of the set cannot approve it.")
                .request(Takes::Whole(Approval::shape)),
            approve,
        )
        .on(
            action("/api/v1/change-sets/{id}/reject", APPROVE)
                .summary("Reject a change set")
                .description(
                    "Sends the set back to its authors with a comment. It loses its approval, and is suspended if it \
                     was scheduled.",
                )
                .request(Takes::Options(Rejection::shape)),
            reject,
        )
        .on(
            action("/api/v1/change-sets/{id}/publish", WRITE)
                .running_change_set()
                .summary("Publish a change set")
                .description(
                    "Applies all changes as one revision, now or at the time `at`. Returns 409 and applies none if one \
                     of the set's fields was changed after the set was saved, if a scheduled set would fail, or if a \
                     required approval is missing.",
                )
                .request(Takes::Options(Publication::shape))
                .answers(&[200, 202], set),
            publish,
        )
        .on(
            action("/api/v1/change-sets/{id}/unschedule", WRITE)
                .summary("Cancel a scheduled publication")
                .description("Removes the change set's schedule or suspension. Its approval stays."),
            unschedule,
        )
        .on(
            action("/api/v1/change-sets/{id}/revert", WRITE)
                .running_change_set()
                .summary("Revert a change set")
                .description(
                    "Returns a new change set with the inverse changes. It is already published, unless your tenant \
                     requires approval. A revert never lifts an emergency exclusion.",
                )
                .query(&["restart"])
                .answers(&[200, 202], set),
            revert,
        )
}

async fn list(ctx: Arc<RequestContext>) -> HandlerResult {
    let status_value = ctx.query.get("status").map_or(Value::Null, Value::text);
    let status: Option<ChangeSetStatus> = typed(&status_value).map_err(|problem| {
        Problem::invalid(
            "/query/status",
            problem.into_faults().into_iter().map(|fault| fault.message).collect::<String>(),
        )
    })?;
    let limit = limit(&ctx)?;
    let before = ctx.query.get("cursor");

    let mut sets = ctx.view.catalog.change_sets().rev().filter(|set| {
        before.is_none_or(|before| *set.id < *before) && status.is_none_or(|status| set.status() == status)
    });
    let items: Vec<_> = sets.by_ref().take(limit).map(|set| StoredChangeSet::listed(set)).collect();
    let next_cursor = sets.next().and(items.last()).map(|last| last.id.clone());

    Ok(json_ok(&Json(&ChangeSetPage { items, next_cursor }.write())))
}

async fn get(ctx: Arc<RequestContext>) -> HandlerResult {
    Ok(entity_response(StatusCode::OK, &StoredChangeSet::whole(&ctx, &ctx.view, find(&ctx)?, Checks::default()).await))
}

async fn list_effects(ctx: Arc<RequestContext>) -> HandlerResult {
    let set = find(&ctx)?;
    let page = EffectPage::of(set, page_start(&ctx, set)?, limit(&ctx)?, ctx.query.get("kind"));
    Ok(json_ok(&Json(&page.write())))
}

async fn list_changes(ctx: Arc<RequestContext>) -> HandlerResult {
    let set = find(&ctx)?;
    let page = ChangePage::of(set, page_start(&ctx, set)?, limit(&ctx)?);
    Ok(json_ok(&Json(&page.write())))
}

/// Parses the request's action. A small body does not wait for a background thread, because it may be an exclusion.
async fn parse(
    ctx: &Arc<RequestContext>,
    read: fn(&RequestContext) -> Result<SetAction, Problem>,
) -> Result<SetAction, Problem> {
    if ctx.body.len() <= SMALL_BODY_BYTES {
        return read(ctx);
    }
    run_with_pauses(ctx, move |ctx, _| read(ctx)).await
}

fn read_creation(ctx: &RequestContext) -> Result<SetAction, Problem> {
    let NewChangeSet { name, changes, after } = typed(&ctx.json()?)?;
    check_marks(ctx, &changes, None)?;
    Ok(SetAction::Create { name, changes: with_ids(ctx, changes), after })
}

async fn create(ctx: Arc<RequestContext>) -> HandlerResult {
    let action = parse(&ctx, read_creation).await?;
    if ctx.query.flag("dryRun")? {
        return rehearse(&ctx, action).await;
    }
    act_on(&ctx, new_set_id(&ctx), action, StatusCode::CREATED).await
}

/// Responds with the set that `action` would create, and stores nothing.
async fn rehearse(ctx: &Arc<RequestContext>, action: SetAction) -> HandlerResult {
    let checks = Checks::after(&action);
    let view = Arc::clone(&ctx.view);
    let command = ctx.command(Op::ChangeSet { id: new_set_id(ctx), action });
    let set = run_while_wanted(ctx, move |_, is_wanted| {
        let mut copy = Catalog::of_tenant(view.tenant.clone(), TenantCatalog::clone(&view.catalog));
        let id = copy.rehearse_while(Revision(view.revision.0 + 1), &command, is_wanted)?.id;
        copy.tenant(&view.tenant).and_then(|tenant| tenant.change_set(&id).cloned()).ok_or(Problem::Internal)
    });
    Ok(json_ok(&Json(&StoredChangeSet::whole(ctx, &ctx.view, &set.await?, checks).await)))
}

async fn edit(ctx: Arc<RequestContext>) -> HandlerResult {
    check_is_own(&ctx)?;
    let action = parse(&ctx, read_edit).await?;
    act(&ctx, action).await
}

fn read_edit(ctx: &RequestContext) -> Result<SetAction, Problem> {
    // A client may send back what it has read.
    let read_only = StoredChangeSet::MEMBERS.iter().filter(|name| !ChangeSetEdit::MEMBERS.contains(name));
    let mut body = ctx.json()?;
    if let Value::Map(members) = &mut body {
        read_only.for_each(|name| _ = Arc::make_mut(members).remove(*name));
    }

    let ChangeSetEdit { name, changes } = typed(&body)?;
    check_marks(ctx, changes.as_deref().unwrap_or_default(), Some(ctx.param("id")))?;
    let changes = changes.map(|changes| with_ids(ctx, changes));
    Ok(SetAction::Edit { name, changes, expected: if_match(&ctx.headers)? })
}

async fn discard(ctx: Arc<RequestContext>) -> HandlerResult {
    check_is_own(&ctx)?;
    let op = Op::ChangeSet { id: ctx.param("id").to_owned(), action: SetAction::Discard };
    let changed = ctx.handle().change(ctx.command(op), ctx.deadline).await?;
    Ok(at_revision(no_content(), changed.revision))
}

async fn submit(ctx: Arc<RequestContext>) -> HandlerResult {
    check_is_own(&ctx)?;
    act(&ctx, SetAction::Submit).await
}

async fn approve(ctx: Arc<RequestContext>) -> HandlerResult {
    let Approval { hash } = typed(&ctx.json()?)?;
    act(&ctx, SetAction::Approve(hash)).await
}

async fn reject(ctx: Arc<RequestContext>) -> HandlerResult {
    let Rejection { comment } = ctx.options()?;
    act(&ctx, SetAction::Reject(comment)).await
}

async fn publish(ctx: Arc<RequestContext>) -> HandlerResult {
    let Publication { hash, at } = ctx.options()?;
    let set = find(&ctx)?;
    // The shards are asked about the content that this node has, so only that content may be published.
    if hash.is_some_and(|hash| hash != set.hash) {
        let message =
            "the hash does not match the change set's current content; review the change set again, and send its \
             current hash"
                .to_owned();
        return Err(Problem::Conflict { message, faults: Vec::new() });
    }

    let when = at.map_or(When::Now, |at| When::At(ctx.view.snapshot.calendar().resolve(&at)));
    act(&ctx, ctx.handle().publication(&ctx.view, set, when, ctx.deadline).await?).await
}

async fn unschedule(ctx: Arc<RequestContext>) -> HandlerResult {
    act(&ctx, SetAction::Unschedule).await
}

async fn revert(ctx: Arc<RequestContext>) -> HandlerResult {
    let set = find(&ctx)?;
    // On a node that has not applied the publication yet, the new entities would seem to have no history.
    if set.publication.is_none() {
        return Err(Problem::Conflict {
            message: "the change set cannot be reverted because it is not published; edit or discard it instead"
                .to_owned(),
            faults: Vec::new(),
        });
    }

    let restart = ctx.query.flag("restart")?;
    act(&ctx, ctx.handle().reversal(&ctx.view, set, new_set_id(&ctx), restart, ctx.deadline).await).await
}

fn find(ctx: &RequestContext) -> Result<&Arc<ChangeSet>, Problem> {
    let id = ctx.param("id");
    ctx.view.catalog.change_set(id).ok_or_else(|| Problem::not_found(format!("change set {id:?}")))
}

/// Refuses a drafter who is not an author of the set. Editors and admins may work on any set.
fn check_is_own(ctx: &RequestContext) -> Result<(), Problem> {
    if allows(WRITE, &ctx.identity.roles) || find(ctx)?.has_author(&ctx.actor()) {
        return Ok(());
    }
    Err(Problem::Forbidden(
        "a drafter can change only their own change sets; create a new change set, or ask an editor".to_owned(),
    ))
}

fn new_set_id(ctx: &RequestContext) -> String {
    entity_id(ID_PREFIX, ctx.now(), &*ctx.app.config.entropy)
}

/// Refuses an import's mark, except in the changes that the set `edited` already has.
fn check_marks(ctx: &RequestContext, changes: &[Change], edited: Option<&str>) -> Result<(), Problem> {
    let catalog = &ctx.view.catalog;
    let find_stored = |change: &Change| {
        let content = &catalog.change_set(edited?)?.content;
        let write = content.write(&change.subject(catalog, &mut Faults::new())?)?;
        write.changes.iter().filter_map(|place| content.change(*place)).find(|stored| stored.set == change.set)
    };

    for (index, change) in changes.iter().enumerate().filter(|(_, change)| change.row.is_none()) {
        let checked = check_unmarked(&change.set, &format!("/changes/{index}/set"));
        if checked.is_err() && find_stored(change).is_none() {
            return checked;
        }
    }
    Ok(())
}

fn with_ids(ctx: &RequestContext, mut changes: Vec<Change>) -> Piece {
    changes.iter_mut().for_each(|change| change.name_new_entity(|kind| new_id(ctx, kind)));
    changes.into()
}

/// Stores a new set by [`SetAction::Propose`] or [`SetAction::Apply`]. As for a direct write, no schedule refuses it.
pub(crate) async fn store(ctx: &RequestContext, action: SetAction) -> Result<(ChangeSetLink, Changed), Problem> {
    let id = new_set_id(ctx);
    let changed = ctx.handle().change(ctx.command(Op::ChangeSet { id: id.clone(), action }), ctx.deadline).await?;

    // This node may still be compiling a large set.
    let _ = ctx.handle().wait_for_revision(ctx.tenant(), changed.revision, ctx.deadline - LAST_WORD).await;
    let Some(set) = ctx.handle().tenant(ctx.tenant()).and_then(|view| view.catalog.change_set(&id).cloned()) else {
        return Err(Problem::Unavailable {
            message: format!("the change set {id} is saved, but this node cannot read it; do not send it again"),
            retry_after_ms: LOST_RETRY_AFTER_MS,
            outcome: Outcome::Applied,
        });
    };

    Ok((ChangeSetLink::of(&set), changed))
}

/// Tries [`store`] on a copy of the catalog, to find a full quota without writing anything.
pub(crate) fn try_storing(ctx: &RequestContext, action: SetAction, pace: &dyn Fn()) -> Result<(), Problem> {
    let mut copy = Catalog::of_tenant(ctx.tenant().clone(), TenantCatalog::clone(&ctx.view.catalog));
    let command = ctx.command(Op::ChangeSet { id: new_set_id(ctx), action });
    let is_wanted = || {
        pace();
        true
    };
    copy.rehearse_while(Revision(ctx.view.revision.0 + 1), &command, &is_wanted).map(drop).map_err(Problem::from)
}

/// Applies an action to the set in the path.
async fn act(ctx: &RequestContext, action: SetAction) -> HandlerResult {
    act_on(ctx, ctx.param("id").to_owned(), action, StatusCode::OK).await
}

/// Applies an action, and responds with the set that it has written.
async fn act_on(ctx: &RequestContext, id: String, action: SetAction, status: StatusCode) -> HandlerResult {
    let checks = Checks::after(&action);
    let before = ctx.view.catalog.change_set(&id);
    let command = ctx.command(Op::ChangeSet { id, action });
    schedules::check(ctx, &command).await?;
    let changed = ctx.handle().change(command, ctx.deadline).await?;

    if ctx.body.len() > SMALL_BODY_BYTES || before.is_some_and(|set| set.is_long()) {
        // This node may still be applying or compiling the set.
        let _ = ctx.handle().wait_for_revision(ctx.tenant(), changed.revision, ctx.deadline - LAST_WORD).await;
    }

    let in_force = ctx.handle().revision_of(ctx.tenant());
    let mut set = None;
    if let Some(view) = ctx.handle().tenant(ctx.tenant())
        && let Some(stored) = view.catalog.change_set(&changed.id)
    {
        let hurried =
            (changed.change.excludes || before.unwrap_or(stored).only_revokes()).then(|| warnings::hurried(ctx));
        set = Some(StoredChangeSet::whole(hurried.as_ref().unwrap_or(ctx), &view, stored, checks).await);
    }
    Ok(describe_changed(&changed, in_force, set, status))
}
