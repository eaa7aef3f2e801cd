//! The author's tasks. A task returns `None` at the first call that fails, and the author never repeats that call.

use std::collections::BTreeSet;

use proffer_engine::calendar::iso;
use proffer_engine::time::Timestamp;
use serde_json::{Value, json};

use super::{Clients, is_success, revision_of};
use crate::check::generations::{CREATIVES, OFFERS, offer_id};
use crate::sim::clock::BEGIN_MS;
use crate::sim::host::{KEY, Reply};
use crate::tell;

/// The time between scheduling a set and its publication.
const LEAD_MS: u64 = 700;

#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    Import,
    Publish,
    Revert,
    Schedule,
    /// Schedules a set, and imports another generation before the set is due.
    OvertakeSchedule,
    /// Publishes a set after an import has changed the same fields.
    PublishOutdated,
    /// Leaves a draft. If the tenant requires approval, tries to publish it without one.
    SkipApproval,
    /// Sends an import or a set whose last change is invalid.
    SendInvalid,
}

pub(super) const TASKS: [Task; 8] = [
    Task::Import,
    Task::Publish,
    Task::Revert,
    Task::Schedule,
    Task::OvertakeSchedule,
    Task::PublishOutdated,
    Task::SkipApproval,
    Task::SendInvalid,
];

/// Returns the body of an import that stamps `generation` into every entity.
pub(super) fn catalog(generation: u64) -> Value {
    let stamp = generation.to_string();
    let offer = |id: String| json!({"id": id, "name": id, "status": "active", "shortDesc": stamp});
    let creative = |number: usize| {
        let id = format!("c{number}");
        json!({"id": id, "name": id, "status": "active", "offerId": offer_id(number % OFFERS), "channelId": "web",
            "content": {"generation": stamp}})
    };

    let offers: Vec<Value> = (0..OFFERS).map(offer_id).map(offer).collect();
    let creatives: Vec<Value> = (0..CREATIVES).map(creative).collect();
    json!({"offers": offers, "creatives": creatives})
}

fn path_of(set: &Value, action: &str) -> Option<String> {
    Some(format!("/change-sets/{}/{action}", set["id"].as_str()?))
}

impl Clients<'_> {
    pub(super) fn perform(&mut self, task: Task) -> Option<()> {
        match task {
            Task::Import => {
                self.import()?;
                self.count("imports published");
            }
            Task::Publish => {
                self.draft_and_publish()?;
            }
            Task::Revert => self.publish_and_revert()?,
            Task::Schedule => {
                self.schedule()?;
                self.wait(LEAD_MS);
            }
            Task::OvertakeSchedule => {
                self.schedule()?;
                self.import()?;
            }
            Task::PublishOutdated => {
                let set = self.draft()?;
                let generation = self.generation;
                self.approve(&set)?;
                self.import()?;

                // A late revert can restore the values that the set expects, so a success is no violation.
                if self.publish(&path_of(&set, "publish")?, &json!({}), [generation].into())?.status == 409 {
                    self.count("outdated sets refused");
                }
            }
            Task::SkipApproval => {
                let set = self.draft()?;
                if self.approver.is_some() {
                    self.expect_refusal(&path_of(&set, "publish")?, &json!({}), 409)?;
                    self.count("unapproved sets refused");
                }
            }
            Task::SendInvalid => self.send_invalid()?,
        }
        Some(())
    }

    fn next_catalog(&mut self) -> Value {
        self.generation += 1;
        tell!(self.run.sim, "the author writes generation {}", self.generation);
        catalog(self.generation)
    }

    /// Returns the body of a set with the next generation, whose changes are in random order.
    fn next_set(&mut self) -> Value {
        let catalog = self.next_catalog();
        let mut changes = Vec::new();
        for (kind, field) in [("offers", "shortDesc"), ("creatives", "content")] {
            let entities = catalog[kind].as_array().into_iter().flatten();
            changes.extend(
                entities.map(|entity| json!({"kind": kind, "id": entity["id"], "set": {field: entity[field]}})),
            );
        }

        self.draws.shuffle(&mut changes);
        json!({"name": format!("Generation {}", self.generation), "changes": changes})
    }

    fn post(&mut self, key: &str, path: &str, body: &Value) -> Option<Reply> {
        let call = self.send(key, self.revision, "POST", path, body)?;
        self.finish(&call, None)
    }

    /// Makes a call that publishes one of `generations`, and records its outcome.
    fn publish(&mut self, path: &str, body: &Value, generations: BTreeSet<u64>) -> Option<Reply> {
        // The checker orders publications by time, so this one starts later than the last one has ended.
        self.step();
        let sent_ms = self.now_ms();
        let call = self.send(KEY, self.revision, "POST", path, body)?;
        let number = self.checker.begin(generations, sent_ms);

        let disturb_ms = sent_ms + 1 + self.draws.below(self.publication_ms);
        let Some(reply) = self.finish(&call, Some(disturb_ms)) else {
            self.count("publications with an unknown outcome");
            return None;
        };

        if is_success(&reply) {
            self.checker.acknowledge(number, revision_of(&reply)?, self.run.sim.now_ms);
            self.publication_ms = self.publication_ms.min(self.now_ms() - sent_ms);
        } else {
            self.refuse(number);
        }
        self.read_any();
        Some(reply)
    }

    fn refuse(&mut self, number: usize) {
        if let Err(violation) = self.checker.refuse(number) {
            self.run.violated(violation);
        }
    }

    /// Makes a call that must not succeed. Returns `None` unless it is refused with `status`.
    fn expect_refusal(&mut self, path: &str, body: &Value, status: u16) -> Option<()> {
        let reply = self.post(KEY, path, body)?;
        if is_success(&reply) {
            self.run.violated(format!("POST {path} accepted generation {}; expected a {status}", self.generation));
        }

        self.read_any();
        (reply.status == status).then_some(())
    }

    fn draft(&mut self) -> Option<Value> {
        let body = self.next_set();
        Some(self.post(KEY, "/change-sets", &body).filter(is_success)?.body)
    }

    /// Has a set approved, if the tenant requires that.
    fn approve(&mut self, set: &Value) -> Option<()> {
        if let Some(key) = self.approver.clone() {
            self.post(&key, &path_of(set, "approve")?, &json!({"hash": set["hash"]})).filter(is_success)?;
            self.count("sets approved");
        }
        Some(())
    }

    fn approve_and_publish(&mut self, set: &Value, generations: BTreeSet<u64>) -> Option<Value> {
        self.approve(set)?;
        Some(self.publish(&path_of(set, "publish")?, &json!({}), generations).filter(is_success)?.body)
    }

    fn draft_and_publish(&mut self) -> Option<Value> {
        let set = self.draft()?;
        self.approve_and_publish(&set, [self.generation].into())?;
        self.count("sets published");
        Some(set)
    }

    /// Publishes the next generation by an import, and returns its set.
    pub(super) fn import(&mut self) -> Option<Value> {
        let body = self.next_catalog();
        let generations = BTreeSet::from([self.generation]);
        if self.approver.is_none() {
            let reply = self.publish("/import", &body, generations).filter(is_success)?;
            return Some(reply.body["changeSet"].clone());
        }

        let reply = self.post(KEY, "/import", &body).filter(is_success)?;
        self.approve_and_publish(&reply.body["changeSet"], generations)
    }

    fn publish_and_revert(&mut self) -> Option<()> {
        let floor = self.checker.floor;
        let set = if self.draws.below(2) == 0 { self.import()? } else { self.draft_and_publish()? };
        let mut replaced = self.checker.possible(floor);
        replaced.remove(&self.generation);

        self.exclude();
        self.wait(self.draws.below(300));

        let path = path_of(&set, "revert")?;
        if self.approver.is_some() {
            let inverse = self.post(KEY, &path, &json!({})).filter(is_success)?;
            self.approve_and_publish(&inverse.body, replaced)?;
        } else {
            self.publish(&path, &json!({}), replaced).filter(is_success)?;
        }
        self.count("sets reverted");
        Some(())
    }

    fn send_invalid(&mut self) -> Option<()> {
        let orphan = json!({"name": "orphan", "offerId": "missing", "channelId": "web"});
        if self.draws.below(2) == 0 {
            let mut body = self.next_catalog();
            body["creatives"].as_array_mut()?.push(orphan);
            self.expect_refusal("/import", &body, 400)?;
        } else {
            let mut body = self.next_set();
            body["changes"].as_array_mut()?.push(json!({"kind": "creatives", "set": orphan}));
            self.expect_refusal("/change-sets", &body, 400)?;
        }
        self.count("invalid sets refused");
        Some(())
    }

    fn schedule(&mut self) -> Option<()> {
        let set = self.draft()?;
        self.approve(&set)?;

        let at = iso(Timestamp(BEGIN_MS.saturating_add_unsigned(self.now_ms() + LEAD_MS)));
        let number = self.checker.begin([self.generation].into(), self.run.sim.now_ms);
        if !is_success(&self.post(KEY, &path_of(&set, "publish")?, &json!({"at": at}))?) {
            self.refuse(number);
            return None;
        }

        self.schedules.push((set["id"].as_str()?.to_owned(), number));
        Some(())
    }

    /// Records the schedules that have ended. Returns `None` while any set may still be scheduled.
    pub(super) fn check_schedules(&mut self) -> Option<()> {
        let call = self.send(KEY, self.revision, "GET", "/change-sets?limit=1000", &Value::Null)?;
        let reply = self.finish(&call, None).filter(is_success)?;
        let sets = reply.body["items"].as_array()?;

        for (id, number) in std::mem::take(&mut self.schedules) {
            let set = sets.iter().find(|set| set["id"] == id).cloned().unwrap_or_default();
            match (set["status"].as_str(), set["publishedRevision"].as_u64()) {
                (Some("scheduled"), None) => self.schedules.push((id, number)),
                (Some("published"), Some(revision)) => {
                    self.checker.acknowledge(number, revision, self.run.sim.now_ms);
                    self.count("schedules published");
                    self.read_any();
                }
                (Some("suspended"), None) => {
                    self.refuse(number);
                    self.count("schedules suspended");
                }
                _ => self.run.violated(format!("the set {id} has lost its acknowledged schedule, and is now {set}")),
            }
        }

        sets.iter().all(|set| set["status"] != "scheduled").then_some(())
    }
}
