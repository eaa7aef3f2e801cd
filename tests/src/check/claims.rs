//! Compares the claims that nodes make about themselves at one instant (promises 5 and 6). Leases apply to instants, so this check sees violations
//! that a client would see only by luck.

use std::collections::BTreeMap;

use proffer_cluster::types::group::Group;

use crate::sim::simulation::Simulation;

/// The checker that compares the nodes' claims at one instant.
#[derive(Default)]
pub struct Claims {
    has_reported: bool,
}

/// The claims of one node.
struct Claim {
    host: usize,
    /// Groups of which it answers reads without asking, with its term.
    reads: Vec<(Group, u64)>,
    /// The catalog under which it decides, if it may.
    decides_under: Option<u64>,
    /// The violated invariants that it has found itself.
    violations: Vec<String>,
}

impl Claims {
    /// Queries all hosts whose process is currently running. This includes hosts that do not serve yet, because other nodes send them calls.
    /// `excluded` is the newest revision with an acknowledged exclusion. Returns descriptions of the violations, only once.
    pub fn hear(&mut self, sim: &Simulation, excluded: u64) -> Vec<String> {
        let awake = sim.hosts.iter().filter(|host| !host.is_paused(sim.now_ms));
        let claims = awake.filter_map(|host| {
            host.inspect_early(|handle| Claim {
                host: host.number,
                reads: handle.answers_reads(),
                decides_under: handle.verify_api_key(&[0; 32]).ok().map(|_| handle.revision().0),
                violations: handle.violations().findings(),
            })
        });
        let claims: Vec<Claim> = claims.collect();
        let mut wrong = two_readers(&claims);
        wrong.extend(late_deciders(&claims, excluded));
        wrong.extend(own_findings(&claims));
        if self.has_reported {
            wrong.clear();
        }
        self.has_reported |= !wrong.is_empty();
        wrong
    }
}

/// Nodes that answer reads of a group while another one does, too.
fn two_readers(claims: &[Claim]) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut readers: BTreeMap<Group, (usize, u64)> = BTreeMap::new();
    for (claim, (group, term)) in claims.iter().flat_map(|claim| claim.reads.iter().map(move |read| (claim, read))) {
        if let Some((other, other_term)) = readers.insert(*group, (claim.host, *term)) {
            wrong.push(format!(
                "one node at most answers reads of a group: {group} is read at h{other} in term {other_term} and at h{} in term {term}",
                claim.host
            ));
        }
    }
    wrong
}

/// Nodes that decide without an exclusion that was acknowledged.
fn late_deciders(claims: &[Claim], excluded: u64) -> Vec<String> {
    let late = claims.iter().filter_map(|claim| {
        let under = claim.decides_under.filter(|under| *under < excluded)?;
        Some(format!(
            "nobody decides without an acknowledged exclusion: h{} decides under revision {under}, it was at {excluded}",
            claim.host
        ))
    });
    late.collect()
}

/// Violations that nodes have counted at run time.
fn own_findings(claims: &[Claim]) -> Vec<String> {
    let found = claims.iter().flat_map(|claim| claim.violations.iter().map(|violation| (claim.host, violation)));
    found.map(|(host, violation)| format!("no node counts a violation: on h{host}, {violation}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(host: usize, reads: &[(Group, u64)], decides_under: Option<u64>) -> Claim {
        Claim { host, reads: reads.to_vec(), decides_under, violations: Vec::new() }
    }

    #[test]
    fn two_who_read_one_group_are_told() {
        let shard = Group::Shard(proffer_engine::keys::ShardId(0));
        assert!(two_readers(&[claim(1, &[(Group::Meta, 3)], None), claim(2, &[(shard, 3)], None)]).is_empty());
        let both = [claim(1, &[(Group::Meta, 3)], None), claim(2, &[(shard, 1), (Group::Meta, 4)], None)];
        assert_eq!(two_readers(&both).len(), 1);
    }

    #[test]
    fn violation_that_a_node_has_counted_fails_the_run() {
        let claims = [claim(1, &[], None), Claim { violations: vec!["x".to_owned()], ..claim(2, &[], None) }];
        assert_eq!(own_findings(&claims), ["no node counts a violation: on h2, x"]);
    }

    #[test]
    fn who_decides_without_an_acknowledged_exclusion_is_told() {
        let claims = [claim(1, &[], Some(7)), claim(2, &[], None), claim(3, &[], Some(6))];
        assert!(late_deciders(&claims, 6).is_empty());
        assert_eq!(late_deciders(&claims, 7).len(), 1);
    }
}
