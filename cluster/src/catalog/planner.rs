//! Plans the roster's target and the next commands toward it. It is a pure function, so every meta leader plans the
//! same. Only a few groups change at a time, and [`placement`] chooses their nodes.
//!
//! Drained and silent nodes lose their replicas, unless a group would then have too few; in that case they lose only
//! their leaderships. Removed nodes keep nothing.

use std::collections::{BTreeMap, BTreeSet};

use proffer_engine::collections::{CollectByInsert, SortDyn};
use proffer_engine::keys::ShardId;

use crate::catalog::command::MetaOp;
use crate::catalog::placement::{self, Candidate, Placed, Placement, REPLICAS};
use crate::catalog::roster::{Members, NodeInfo, NodeRecord, NodeStanding, Roster};
use crate::types::group::Group;
use crate::types::limits::{LEADERS_MOVED_PER_ROUND, SHARDS_MOVING_MAX};

/// The target members and leader of each group, as node ids.
pub type Wanted = BTreeMap<Group, Placed>;

/// Returns the next commands toward the target placement; none if it is reached or moves must finish first. `silent`
/// lists the nodes whose replicas must be replaced. O(groups × nodes) for each replica that moves.
pub fn next(roster: &Roster, silent: &BTreeSet<u64>) -> Vec<MetaOp> {
    let wanted = wanted(roster, silent);
    let mut ops: Vec<MetaOp> = roster
        .nodes()
        .filter(|(node, record)| is_removing(record) && roster.replicas_of(*node).next().is_none())
        .map(|(node, _)| MetaOp::Forget { node })
        .collect();

    let mut differing = Vec::new();
    let mut led_otherwise = Vec::new();
    for (group, placed) in &wanted {
        let Some(record) = roster.group(*group) else { continue };
        let meant = on_nodes(roster, record.meant());
        if !has_quorum(&roster.nodes_of(&record.now.voters), |node| !silent.contains(&node)) {
            // Nobody could carry it out.
            continue;
        }

        if (&placed.voters, &placed.learners) != (&meant.voters, &meant.learners) {
            let is_open = record.target.is_some();
            let has_unfit_voter = meant.voters.iter().any(|node| !takes(roster, silent, *node));
            differing.push((!is_open, !has_unfit_voter, *group, placed));
        } else if placed.leader != record.leader {
            let is_led_by_unfit = record.leader.is_some_and(|leader| !takes(roster, silent, leader));
            led_otherwise.push((is_led_by_unfit, *group, placed));
        }
    }

    // Targets that are open already need no room; then those that lack something go first.
    differing.sort_dyn_by_key(|(is_new, is_whole, group, _)| (*is_new, *is_whole, *group));
    let is_moving = !differing.iter().all(|(.., group, _)| *group == Group::Meta);
    let open = roster.groups().filter(|(group, record)| *group != Group::Meta && record.target.is_some()).count();
    let mut room = SHARDS_MOVING_MAX.saturating_sub(open);

    for (is_new, _, group, placed) in differing {
        if is_new && group != Group::Meta {
            if room == 0 {
                continue;
            }
            room -= 1;
        }
        ops.push(retarget(roster, group, placed));
    }

    // Who leads is leveled once everybody is in place; only who should not lead at all goes before.
    let led = led_otherwise.into_iter().filter(|(is_led_by_unfit, ..)| *is_led_by_unfit || !is_moving && open == 0);
    ops.extend(led.take(LEADERS_MOVED_PER_ROUND).map(|(_, group, placed)| retarget(roster, group, placed)));
    ops
}

/// Returns the nodes whose replicas [`next`] must move away. `gone` lists the currently unreachable nodes.
///
/// A short outage alone starts no move, but while replicas move anyway, all unreachable nodes are avoided. An
/// unreachable node is also avoided at once if a live new node has taken its address.
pub fn avoided(roster: &Roster, mut silent: BTreeSet<u64>, gone: &BTreeSet<u64>) -> BTreeSet<u64> {
    silent.extend(
        roster.successions().filter(|(old, new)| gone.contains(old) && !gone.contains(new)).map(|(old, _)| old),
    );
    if !gone.is_subset(&silent)
        && shards(roster, &silent).iter().any(|(group, placed)| !is_placed(roster, *group, placed))
    {
        silent.extend(gone);
    }
    silent
}

/// Returns the live node that already has a joining node's address. The joining node must wait, or it would replace it.
pub fn live_member_at(roster: &Roster, newcomer: &NodeInfo, gone: &BTreeSet<u64>) -> Option<u64> {
    let mut live = roster.nodes().filter(|(node, record)| !gone.contains(node) && !is_removing(record));
    let holder = live.find(|(_, record)| record.info.peer_address == newcomer.peer_address);
    holder.filter(|_| roster.node_of_disk(newcomer.disk).is_none()).map(|(node, _)| node)
}

/// Returns a dead node that can safely be removed, and the live node that has joined at its address.
pub fn replaceable(roster: &Roster, gone: &BTreeSet<u64>) -> Option<(u64, u64)> {
    roster.successions().find(|(old, new)| {
        let is_dead = gone.contains(old) && roster.node(*old).is_some_and(|record| !is_removing(record));
        is_dead && !gone.contains(new) && check_removal(roster, *old, gone, false).is_ok()
    })
}

/// Returns the groups whose members or leader have yet to change, provided that all nodes are up. `leader` gives the node that leads a group now.
pub fn pending(roster: &Roster, leader: impl Fn(Group) -> Option<u64>) -> Vec<Group> {
    let is_pending = |(group, placed): &(Group, Placed)| {
        let is_open = roster.group(*group).is_some_and(|record| record.target.is_some());
        is_open || !is_placed(roster, *group, placed) || placed.leader.is_some_and(|node| leader(*group) != Some(node))
    };
    wanted(roster, &BTreeSet::new()).into_iter().filter(is_pending).map(|(group, _)| group).collect()
}

/// Returns true if a group's current members are on the nodes that `placed` names.
fn is_placed(roster: &Roster, group: Group, placed: &Placed) -> bool {
    let now = roster.group(group).map(|record| on_nodes(roster, &record.now));
    now.is_none_or(|now| (&now.voters, &now.learners) == (&placed.voters, &placed.learners))
}

fn retarget(roster: &Roster, group: Group, placed: &Placed) -> MetaOp {
    let Placed { voters, learners, leader } = placed.clone();
    let pinned = roster.group(group).is_some_and(|record| record.pinned && record.leader == leader);
    MetaOp::Retarget { group, voters, learners, leader, pinned }
}

/// Returns the final placement of all groups, assuming that no node changes meanwhile.
pub fn wanted(roster: &Roster, silent: &BTreeSet<u64>) -> Wanted {
    let mut wanted = shards(roster, silent);
    wanted.extend(meta(roster, silent).map(|placed| (Group::Meta, placed)));
    wanted
}

/// Returns the command that raises the number of shards, with the first placement of each new group. `gone` lists the
/// unreachable nodes.
///
/// # Errors
/// The reason why the cluster cannot be scaled.
pub fn scale(roster: &Roster, count: u16, gone: &BTreeSet<u64>) -> Result<MetaOp, String> {
    roster.check_scale(count)?;
    let new = shards(&roster.with_unplaced(count), gone).split_off(&Group::Shard(ShardId(roster.shards())));
    let is_alive = |voter: u64| !gone.contains(&voter);
    check_quorums(&new, is_alive, |group| {
        format!("too few nodes are up, so {group} would have no quorum; start the stopped nodes first")
    })?;
    Ok(MetaOp::Scale {
        shards: count,
        placed: new.into_values().map(|placed| (placed.voters, placed.leader)).collect(),
    })
}

fn is_removing(record: &NodeRecord) -> bool {
    record.standing == NodeStanding::Removing
}

/// Returns true if a node may be given replicas and leaderships.
fn takes(roster: &Roster, silent: &BTreeSet<u64>, node: u64) -> bool {
    roster.node(node).is_some_and(|record| record.standing == NodeStanding::Up) && !silent.contains(&node)
}

fn on_nodes(roster: &Roster, members: &Members) -> Placed {
    Placed { voters: roster.nodes_of(&members.voters), learners: roster.nodes_of(&members.learners), leader: None }
}

/// Returns true if a majority of the voters is alive.
fn has_quorum(voters: &BTreeSet<u64>, is_alive: impl Fn(u64) -> bool) -> bool {
    2 * voters.iter().filter(|node| is_alive(**node)).count() > voters.len()
}

/// Returns a rank of how unfit a node is to hold or lead replicas. A smaller rank is better.
fn unfitness(record: &NodeRecord, is_silent: bool) -> u8 {
    match (record.standing, is_silent) {
        (NodeStanding::Up, false) => 0,
        (NodeStanding::Draining, false) => 1,
        (NodeStanding::Up | NodeStanding::Draining, true) => 2,
        (NodeStanding::Removing, _) => 3,
    }
}

fn shards(roster: &Roster, silent: &BTreeSet<u64>) -> Wanted {
    let mut now = Placement::new();
    for (group, record) in roster.groups() {
        let Group::Shard(shard) = group else { continue };
        let placed = Placed { leader: record.leader, ..on_nodes(roster, record.meant()) };
        now.insert(u64::from(shard.0), placed);
    }

    let mut held: BTreeMap<u64, usize> = BTreeMap::new();
    for node in now.values().flat_map(|placed| placed.voters.iter().chain(&placed.learners)) {
        *held.entry(*node).or_default() += 1;
    }

    // The fittest, and of the others only so many that no group gets fewer replicas for want of nodes.
    let mut holding: Vec<(u8, usize, u64)> = roster
        .nodes()
        .filter(|(_, record)| !is_removing(record))
        .map(|(node, record)| {
            let most_first = usize::MAX - held.get(&node).copied().unwrap_or(0);
            (unfitness(record, silent.contains(&node)), most_first, node)
        })
        .collect();
    holding.sort_dyn_by(Ord::cmp);

    let needed = REPLICAS.min(holding.len());
    let chosen: BTreeSet<u64> = holding
        .iter()
        .enumerate()
        .filter(|(place, (unfitness, ..))| *unfitness == 0 || *place < needed)
        .map(|(_, (.., node))| *node)
        .collect();
    let candidates: Vec<Candidate> = roster
        .nodes()
        .map(|(node, record)| Candidate { node, zone: record.info.zone.clone(), takes: chosen.contains(&node) })
        .collect();

    let mut plan = placement::plan(&candidates, &now);
    let is_fit = |node: &u64| takes(roster, silent, *node);
    for (group, record) in roster.groups().filter(|(_, record)| record.pinned) {
        let Group::Shard(shard) = group else { continue };
        let Some(placed) = plan.get_mut(&u64::from(shard.0)) else { continue };
        placed.leader = record.leader.filter(|leader| placed.voters.contains(leader)).or(placed.leader);
    }

    lead_by_fit(&mut plan, is_fit, |node| silent.contains(node));
    plan.into_iter()
        .filter_map(|(number, placed)| Some((Group::Shard(ShardId(u16::try_from(number).ok()?)), placed)))
        .collect_by_insert()
}

/// Moves leaderships away from unfit nodes, in each group that has a fit member.
fn lead_by_fit(plan: &mut Placement, is_fit: impl Fn(&u64) -> bool, is_silent: impl Fn(&u64) -> bool) {
    let mut leads: BTreeMap<u64, usize> = BTreeMap::new();
    for leader in plan.values().filter_map(|placed| placed.leader) {
        *leads.entry(leader).or_default() += 1;
    }
    for placed in plan.values_mut() {
        if placed.leader.as_ref().is_some_and(&is_fit) {
            continue;
        }
        let voter = placed.voters.first().copied().filter(|voter| placed.voters.len() == 1 && !is_silent(voter));
        if let (Some(voter), Some(other)) = (voter, placed.learners.iter().copied().find(&is_fit)) {
            // Of two, the other votes from now on.
            placed.voters = [other].into();
            placed.learners.remove(&other);
            placed.learners.insert(voter);
        }
        let fit = placed.voters.iter().copied().filter(&is_fit);
        if let Some(next) = fit.min_by_key(|node| leads.get(node).copied().unwrap_or(0)) {
            *leads.entry(next).or_default() += 1;
            placed.leader = Some(next);
        }
    }
}

/// Plans the meta group's members. Every node with any replica is a member, and one, three or five members vote.
fn meta(roster: &Roster, silent: &BTreeSet<u64>) -> Option<Placed> {
    let record = roster.group(Group::Meta)?;
    let meant = on_nodes(roster, record.meant());
    let staying = roster.nodes().filter(|(_, record)| !is_removing(record)).count();
    let wanted = match staying {
        // What is left of a cluster that is given up stays as it is.
        0 => return None,
        1 | 2 => 1,
        3 | 4 => 3,
        _ => 5,
    };

    let unfitness_of =
        |node: u64| roster.node(node).map_or(u8::MAX, |record| unfitness(record, silent.contains(&node)));
    let zone_of = |node: u64| roster.node(node).map_or("", |record| record.info.zone.as_str());
    let holds_shards = |node| roster.replicas_of(node).any(|(_, group)| group != Group::Meta);
    let mut others: BTreeSet<u64> = roster
        .nodes()
        .filter(|(node, record)| !is_removing(record) || holds_shards(*node))
        .map(|(node, _)| node)
        .collect();

    let mut voters = BTreeSet::new();
    while voters.len() < wanted {
        let neighbors = |node: u64| voters.iter().filter(|voter| zone_of(**voter) == zone_of(node)).count();
        let rank = |node: &u64| (unfitness_of(*node), !meant.voters.contains(node), neighbors(*node), *node);
        let Some(best) = others.iter().copied().min_by_key(rank) else { break };
        others.remove(&best);
        voters.insert(best);
    }

    let is_fit = |node: &u64| takes(roster, silent, *node);
    let kept = record.leader.filter(|leader| voters.contains(leader) && is_fit(leader));
    // Anybody may lead it, unless there are voters that should not.
    let leader = kept.or_else(|| if voters.iter().all(is_fit) { None } else { voters.iter().copied().find(is_fit) });
    Some(Placed { voters, learners: others, leader })
}

/// Checks that a node may be drained, and describes the effect for an operator. `gone` lists the unreachable nodes.
///
/// # Errors
/// The reason why the node cannot be drained.
pub fn check_drain(roster: &Roster, node: u64, gone: &BTreeSet<u64>) -> Result<String, String> {
    let record = roster
        .node(node)
        .ok_or_else(|| format!("node n{node} does not exist; `proffer cluster status` lists the nodes"))?;
    match record.standing {
        NodeStanding::Removing => {
            return Err(format!(
                "node n{node} is being removed, so it cannot be drained; \
                 `proffer cluster wait` returns when the removal is done"
            ));
        }
        NodeStanding::Draining | NodeStanding::Up => {}
    }
    check_other_node_is_up(roster, node, gone)?;

    let is_alive = |voter: u64| !gone.contains(&voter);
    check_quorums(&now(roster), is_alive, |group| {
        format!("{group} has no quorum, so its replicas cannot move; start the stopped nodes first")
    })?;
    let after = predict_placement(roster, node, NodeStanding::Draining, gone);
    let without = |voter: u64| is_alive(voter) && voter != node;
    check_quorums(&after, without, |group| {
        format!("without node n{node}, {group} would lose its quorum; start the stopped nodes or add a node first")
    })?;

    let holds = |wanted: &Wanted| shards_with(wanted, |placed| placed.holds(node));
    let leads = roster.groups().filter(|(_, record)| record.leader == Some(node)).count();
    Ok(match (holds(&now(roster)), holds(&after)) {
        (_, 1..) => format!(
            "node n{node} gives up {leads} leaderships, but there is nowhere to move its replicas; \
             add a node to move them"
        ),
        (replicas, 0) => format!("node n{node} gives up {leads} leaderships and {replicas} replicas"),
    })
}

/// Checks that a node may be removed, and describes the effect for an operator. `gone` lists the unreachable nodes.
///
/// # Errors
/// The reason why the node cannot be removed.
pub fn check_removal(
    roster: &Roster,
    node: u64,
    gone: &BTreeSet<u64>,
    reduce_redundancy: bool,
) -> Result<String, String> {
    let record = roster
        .node(node)
        .ok_or_else(|| format!("node n{node} does not exist; `proffer cluster status` lists the nodes"))?;
    let is_dead = gone.contains(&node);
    match record.standing {
        NodeStanding::Removing => {
            return Ok(format!(
                "node n{node} is already being removed; `proffer cluster wait` returns when the removal is done"
            ));
        }
        NodeStanding::Up if !is_dead => {
            return Err(format!("node n{node} is up; drain it first with `proffer cluster drain n{node}`"));
        }
        NodeStanding::Up | NodeStanding::Draining => {}
    }
    check_other_node_is_up(roster, node, gone)?;

    let before = now(roster);
    let after = predict_placement(roster, node, NodeStanding::Removing, gone);
    let members = |placed: &Placed| placed.voters.len() + placed.learners.len();
    let fewer = before
        .iter()
        .filter(|(group, placed)| {
            **group != Group::Meta && after.get(*group).is_some_and(|after| members(after) < members(placed))
        })
        .count();
    let held = shards_with(&before, |placed| placed.holds(node));

    if fewer > 0 && !reduce_redundancy {
        return Err(format!(
            "{fewer} shards would have fewer replicas than now; \
             add a node first, or accept that with --reduce-redundancy"
        ));
    }

    // With others drained too, it may have to keep some until it is removed: waiting for them to go would never end.
    let kept = shards_with(&predict_placement(roster, node, NodeStanding::Draining, gone), |placed| placed.holds(node));
    if fewer == 0 && held > kept && !is_dead {
        return Err(format!(
            "node n{node} is still being drained, with {} replicas left to move; \
             run `proffer cluster wait`, then retry",
            held - kept
        ));
    }

    let is_alive = |voter: u64| !gone.contains(&voter);
    let describe = |group: Group| {
        format!("without node n{node}, {group} would lose its quorum; start the stopped nodes or add a node first")
    };
    check_quorums(&before, is_alive, describe)?;
    check_quorums(&after, |voter| is_alive(voter) && voter != node, describe)?;
    Ok(format!("removing node n{node} and its {held} replicas"))
}

/// Checks that a node may be made a group's leader. `gone` lists the unreachable nodes.
///
/// # Errors
/// The reason why the node cannot lead the group.
pub fn check_transfer(roster: &Roster, group: Group, node: u64, gone: &BTreeSet<u64>) -> Result<(), String> {
    let record = roster
        .group(group)
        .ok_or_else(|| format!("{group} does not exist; `proffer cluster shards` lists the shards"))?;
    let target = roster
        .node(node)
        .ok_or_else(|| format!("node n{node} does not exist; `proffer cluster status` lists the nodes"))?;
    if !takes(roster, gone, node) {
        let reason = match target.standing {
            NodeStanding::Draining => "drained; run `proffer cluster undrain` for it, or choose another node",
            NodeStanding::Removing => "being removed; choose another node",
            NodeStanding::Up => {
                "down or out of disk space (`proffer cluster status` shows which); start it or free its disk, or \
                 choose another node"
            }
        };
        return Err(format!("node n{node} cannot lead, because it is {reason}"));
    }
    let votes = |members: &Members| roster.nodes_of(&members.voters).contains(&node);
    if votes(&record.now) && votes(record.meant()) {
        Ok(())
    } else {
        Err(format!(
            "node n{node} is not a voter of {group}; choose one of the voters that `proffer cluster shards` lists"
        ))
    }
}

/// Describes for an operator the work that remains until the cluster is balanced.
pub fn outlook(roster: &Roster, silent: &BTreeSet<u64>) -> String {
    let mut free = roster.clone();
    free.unpin();
    let mut moving = 0;
    let mut led = 0;
    for (group, placed) in wanted(&free, silent).into_iter().filter(|(group, _)| *group != Group::Meta) {
        let Some(record) = roster.group(group) else { continue };
        moving += usize::from(!is_placed(roster, group, &placed));
        led += usize::from(record.leader != placed.leader);
    }
    match (moving, led) {
        (0, 0) => "the cluster is already balanced".to_owned(),
        (moving, led) => format!("moving the replicas of {moving} shards and the leaderships of {led} shards"),
    }
}

/// Checks that at least one other live node remains in the cluster.
fn check_other_node_is_up(roster: &Roster, node: u64, gone: &BTreeSet<u64>) -> Result<(), String> {
    let is_other_live_node =
        |(other, record): (u64, &NodeRecord)| other != node && !is_removing(record) && !gone.contains(&other);
    if roster.nodes().any(is_other_live_node) {
        Ok(())
    } else {
        Err(format!("node n{node} is the only node left that is up; start or add another node first"))
    }
}

fn check_quorums(
    groups: &Wanted,
    is_alive: impl Fn(u64) -> bool,
    describe: impl Fn(Group) -> String,
) -> Result<(), String> {
    match groups.iter().find(|(_, placed)| !has_quorum(&placed.voters, &is_alive)) {
        Some((group, _)) => Err(describe(*group)),
        None => Ok(()),
    }
}

fn shards_with(groups: &Wanted, is_one: impl Fn(&Placed) -> bool) -> usize {
    groups.iter().filter(|(group, placed)| **group != Group::Meta && is_one(placed)).count()
}

fn now(roster: &Roster) -> Wanted {
    roster.groups().map(|(group, record)| (group, on_nodes(roster, &record.now))).collect_by_insert()
}

/// Returns the final placement that would result if a node had the given intended state.
fn predict_placement(roster: &Roster, node: u64, standing: NodeStanding, gone: &BTreeSet<u64>) -> Wanted {
    let mut roster = roster.clone();
    match roster.set_standing(node, standing) {
        Ok(()) => wanted(&roster, gone),
        Err(_) => now(&roster),
    }
}

#[cfg(test)]
mod tests;
