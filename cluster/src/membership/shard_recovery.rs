//! Recovery of a shard that permanently lost its majority (docs/adr/0012). It surveys the surviving replicas, and asks the meta group to start a new
//! generation from the most up-to-date one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_engine::collections::CollectByInsert;
use proffer_engine::profile::command::Position;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

use crate::catalog::roster::{Recover, Roster};
use crate::catalog::view::TenantSet;
use crate::inbox::meta_request::{MetaAnswer, MetaRequest};
use crate::raft::ReplicaSurvey;
use crate::routing::{LeaderClient, Message, PeerAnswer, Request, Retry, ToNode, ToRecover};
use crate::types::error::Error;
use crate::types::group::Group;
use crate::types::limits::{LEADER_POLL_MS, SURVEY_MS};

/// The surviving replicas of a group, according to the nodes that answer.
#[derive(Debug)]
struct Survey {
    group: Group,
    /// The id of the group's replica on each node, by node id.
    placed: BTreeMap<u64, u64>,
    /// The nodes' answers. A node with no running replica has no entry.
    found: BTreeMap<u64, ReplicaSurvey>,
}

/// The replica that the new generation starts from.
#[derive(Debug, PartialEq, Eq)]
struct Survivor {
    node: u64,
    replica: u64,
    last: Position,
}

impl Request for ToRecover {
    type Group = Group;
    type Answer = MetaAnswer;

    fn retry(&self) -> Retry {
        Retry::IfNotApplied
    }

    async fn serve(&self, client: &LeaderClient, _: Group, deadline: Instant) -> Result<MetaAnswer, Error> {
        client.recover_here(self.clone(), deadline).await
    }

    fn message(&self, _: Group) -> Message {
        Message::Recover(self.clone())
    }
}

impl LeaderClient {
    /// Has the meta group's leader recover a shard, on whichever node it runs. The answer describes the effect, or the reason for a refusal.
    ///
    /// # Errors
    /// If the recovery failed, or its outcome is unknown.
    pub(crate) async fn recover(&self, ask: ToRecover, deadline: Instant) -> Result<MetaAnswer, Error> {
        self.local.check_shard(ask.shard)?;
        self.call(Group::Meta, &ask, deadline).await.map_err(without_meta)
    }

    /// Performs the forced recovery of a shard. Must run on the node that leads the meta group.
    async fn recover_here(&self, ask: ToRecover, deadline: Instant) -> Result<MetaAnswer, Error> {
        if !self.local.meta.is_up() {
            return Err(Error::no_leader("the catalog"));
        }

        let group = Group::Shard(ask.shard);
        let roster = self.local.roster.borrow().clone();
        if roster.group(group).is_none() {
            return Ok(MetaAnswer::Barred(format!(
                "{group} does not exist; `proffer cluster shards` lists the shards"
            )));
        }
        if let Some((leader, _)) = self.leader(group) {
            return Ok(MetaAnswer::Barred(format!(
                "{group} is led by node n{leader}, so it has its majority and needs no recovery"
            )));
        }

        let survey = self.survey(group, &roster, deadline).await;
        let (survivor, loss) = match survey.judge() {
            Ok(judged) => judged,
            Err(message) => return Ok(MetaAnswer::Barred(message)),
        };
        if !ask.accept_loss {
            return Ok(MetaAnswer::Barred(format!("{loss}. Nothing was done; to proceed, add --accept-loss")));
        }

        let Survivor { replica, last, .. } = survivor;
        let generation = roster.generation(group) + 1;
        let recover = Recover { group, generation, survivor: replica, last, by: ask.by };
        tracing::warn!(
            %group,
            by = recover.by,
            generation,
            %loss,
            "forced recovery of a shard was requested; check the result with `proffer cluster shards`"
        );
        let message = match self.local.meta.call(MetaRequest::Recover(recover), deadline).await?.into_verdict()? {
            Ok(message) => message,
            Err(reason) => return Ok(MetaAnswer::Barred(reason)),
        };

        // It is done. When no node can decide without knowing of it any more, what is lost is as much as it ever will be.
        let revision = self.local.roster.borrow().recovery(group).map(|recovery| recovery.revision);
        let everywhere = async {
            match revision {
                Some(revision) => {
                    self.local.meta.call(MetaRequest::Everywhere(revision, TenantSet::NONE), deadline).await.is_ok()
                }
                None => false,
            }
        };
        let soon = deadline.checked_sub(Duration::from_millis(LEADER_POLL_MS)).unwrap_or(deadline);
        let is_fenced = timeout_at(soon, everywhere).await.unwrap_or(false);

        let later = if is_fenced {
            ""
        } else {
            "; an unreachable node may keep deciding with the old data for two more seconds"
        };
        Ok(MetaAnswer::Operated(format!("{message}. {loss}{later}")))
    }

    async fn survey(&self, group: Group, roster: &Roster, deadline: Instant) -> Survey {
        let placed: BTreeMap<u64, u64> = roster
            .replicas()
            .filter(|(_, of)| of.group == group)
            .map(|(replica, of)| (of.node, replica))
            .collect_by_insert();
        let until = deadline.min(Instant::now() + Duration::from_millis(SURVEY_MS));
        let mut asked = JoinSet::new();
        for (node, replica) in placed.clone() {
            let leader_client = self.clone();
            asked.spawn(async move {
                let answer = timeout_at(until, leader_client.call_node(node, ToNode::Survey(group), until)).await;
                let Ok(Ok(PeerAnswer::ReplicaSurvey(remains))) = answer else { return None };
                // One that left the group, and is not gone yet, is not asked for.
                remains.filter(|remains| remains.replica == replica).map(|remains| (node, remains))
            });
        }
        let found = asked.join_all().await.into_iter().flatten().collect_by_insert();
        Survey { group, placed, found }
    }
}

impl Survey {
    /// Returns the replica to recover from, and a description of the possible data loss.
    ///
    /// # Errors
    /// The reason why the group must not be recovered.
    fn judge(&self) -> Result<(Survivor, String), String> {
        let Survey { group, placed, found } = self;
        if let Some((node, _)) = found.iter().find(|(_, remains)| remains.leads) {
            return Err(format!("{group} is led by node n{node}, so it has its majority and needs no recovery"));
        }

        let answer: BTreeSet<u64> = found.values().map(|remains| remains.replica).collect();
        let fresh = found.iter().filter_map(|(node, remains)| Some((remains.last?, *node, remains)));
        let Some((last, node, freshest)) = fresh.max_by_key(|(last, node, _)| (*last, *node)) else {
            let nodes = in_words(placed.keys());
            return Err(format!(
                "no reachable node has data of {group}; start one of its nodes ({nodes}), or restore a backup"
            ));
        };

        let has_majority = |voters: &BTreeSet<u64>| 2 * voters.intersection(&answer).count() > voters.len();
        if freshest.voters.iter().all(has_majority) {
            let nodes = in_words(found.keys());
            return Err(format!(
                "a majority of the voters of {group} is reachable ({nodes}), so it needs no recovery; \
                 wait for it to elect a leader"
            ));
        }

        let silent: Vec<&u64> = placed.keys().filter(|node| !found.contains_key(node)).collect();
        let behind: Vec<&u64> = found.keys().filter(|found| **found != node).collect();
        let mut loss = format!(
            "{group} continues from node n{node}, whose log ends at entry {} of term {}; \
             later writes that are stored only on {} are lost",
            last.index,
            last.leader.term,
            in_words(silent.into_iter()),
        );
        if !behind.is_empty() {
            loss.push_str(&format!(" (also reachable, but without newer data: {})", in_words(behind.into_iter())));
        }
        Ok((Survivor { node, replica: freshest.replica, last }, loss))
    }
}

fn in_words<'a>(nodes: impl Iterator<Item = &'a u64>) -> String {
    let names: Vec<String> = nodes.map(|node| format!("n{node}")).collect();
    if names.is_empty() { "no node".to_owned() } else { names.join(", ") }
}

/// Adds to a "not led" error that a shard cannot be recovered while the catalog has no leader.
fn without_meta(error: Error) -> Error {
    if !matches!(error, Error::NotLed { .. }) {
        return error;
    }
    let reason = "a shard cannot be recovered while the catalog has no leader; start the stopped nodes, or if they \
                  are permanently lost, stop a surviving node and run `proffer recover-meta --data DIR` on it \
                  (read docs/operations/recovery.md first)";
    Error::NotLed { reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use proffer_engine::keys::ShardId;
    use proffer_engine::profile::command::Leader;

    use super::*;

    fn replica_survey(replica: u64, last: Option<(u64, u64)>, voters: &[&[u64]]) -> ReplicaSurvey {
        let last = last.map(|(term, index)| Position { leader: Leader { term, replica: 11 }, index });
        let voters = voters.iter().map(|voters| voters.iter().copied().collect()).collect();
        ReplicaSurvey { replica, last, term: 9, voters, leads: false }
    }

    /// Replicas 11, 12 and 13 on nodes 1, 2 and 3, of which these answer.
    fn survey(found: Vec<(u64, ReplicaSurvey)>) -> Survey {
        let placed = [(1, 11), (2, 12), (3, 13)].into();
        Survey { group: Group::Shard(ShardId(4)), placed, found: found.into_iter().collect() }
    }

    #[test]
    fn the_log_that_goes_furthest_is_gone_on_from_and_a_later_term_is_further_than_a_longer_log() {
        let voters: &[&[u64]] = &[&[11, 12, 13, 14, 15]];
        let found =
            vec![(1, replica_survey(11, Some((3, 90)), voters)), (2, replica_survey(12, Some((4, 80)), voters))];
        let (survivor, loss) = survey(found).judge().unwrap();
        assert_eq!((survivor.node, survivor.replica, survivor.last.index), (2, 12, 80));
        for part in ["shard-04", "node n2", "entry 80 of term 4", "only on n3 are lost", "without newer data: n1"] {
            assert!(loss.contains(part), "{part}: {loss}");
        }
    }

    #[test]
    fn a_group_with_a_majority_or_a_leader_is_left_alone_and_so_is_one_of_which_nothing_is_left() {
        let voters: &[&[u64]] = &[&[11, 12, 13]];
        let refused = |found| survey(found).judge().unwrap_err();
        let message = refused(vec![
            (1, replica_survey(11, Some((3, 90)), voters)),
            (2, replica_survey(12, Some((3, 80)), voters)),
        ]);
        assert!(message.contains("majority") && message.contains("n1, n2"), "{message}");
        let leads = ReplicaSurvey { leads: true, ..replica_survey(11, Some((3, 90)), voters) };
        assert!(refused(vec![(1, leads)]).contains("led by node n1"));
        for nothing in [vec![], vec![(3, replica_survey(13, None, &[]))]] {
            let message = refused(nothing);
            assert!(message.contains("no reachable node has data") && message.contains("n1, n2, n3"), "{message}");
        }
    }

    #[test]
    fn while_voters_change_both_sets_need_a_majority() {
        let joint: &[&[u64]] = &[&[11], &[11, 12, 13]];
        assert!(survey(vec![(1, replica_survey(11, Some((3, 90)), joint))]).judge().is_ok(), "the new ones are lost");
        let joint: &[&[u64]] = &[&[11], &[11, 12, 13]];
        let both = vec![(1, replica_survey(11, Some((3, 90)), joint)), (3, replica_survey(13, Some((3, 9)), &[&[11]]))];
        assert!(survey(both).judge().is_err());
    }

    #[test]
    fn an_error_for_want_of_the_catalogs_majority_says_what_to_do() {
        let Error::NotLed { reason } = without_meta(Error::no_leader("the catalog")) else { panic!() };
        assert!(reason.contains("docs/operations/recovery.md"), "{reason}");
    }
}
