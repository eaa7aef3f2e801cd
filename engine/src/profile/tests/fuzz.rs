//! Any bytes as commands of a shard, and as the pieces that one is stored in.

use proffer_fuzz::Choices;

use super::golden::{LEADER, command, commands};
use crate::codec::{decode, encode};
use crate::keys::{ModelKey, OfferKey, OutcomeKey};
use crate::profile::apply::{Outcome, apply};
use crate::profile::command::{Position, ShardCommand, ShardOp};
use crate::profile::store::shard::ShardState;
use crate::profile::tallies::experiments::{Enrollment, ExperimentId};
use crate::profile::tallies::phases::{Contest, Phase, Side};
use crate::profile::tallies::strata::Stratum;
use crate::time::Timestamp;

proffer_fuzz::targets!(command_bytes, damaged_command, stored_pieces);

/// Bytes of nobody's making.
fn command_bytes(bytes: &[u8]) {
    // Small numbers are lengths and variants that there are, more often than not.
    let small: Vec<u8> = bytes.iter().map(|byte| if *byte < 240 { byte % 17 } else { *byte }).collect();
    for bytes in [bytes, &small] {
        // A command ends where it ends: its length is found by trying.
        for end in 0..=bytes.len().min(64) {
            run(&bytes[..end]);
        }
    }
}

/// A command as it is sent and stored, with faults.
fn damaged_command(bytes: &[u8]) {
    let mut choices = Choices::new(bytes);
    let mut bytes = encode(&command(choices.pick(&actions()).clone()));
    choices.damage(&mut bytes);
    run(&bytes);
}

/// Checks that any command that decodes has a stable encoding and can be applied.
fn run(bytes: &[u8]) {
    let Ok(read) = decode::<ShardCommand>("a command", bytes) else { return };
    let written = encode(&read);
    let again: ShardCommand = decode("a command", &written).expect("what is written is read");
    assert_eq!(encode(&again), written);
    let ShardCommand { leader, .. } = &read;
    let mut state = state();
    let before = state.hash();
    let outcome = apply(&mut state, Position { leader: *leader, index: 1 }, &read);
    if let Outcome::Refused(_) = outcome {
        assert_eq!(state.hash(), before, "a refusal changes nothing");
    }
    go_on(state);
}

/// The pieces of a shard that holds one of each, with faults.
fn stored_pieces(bytes: &[u8]) {
    let mut choices = Choices::new(bytes);
    let mut pieces: Vec<Vec<u8>> = state().encode_chunks().collect();
    for _ in 0..=choices.below(2) {
        let at = choices.below(pieces.len());
        match choices.below(6) {
            0 => drop(pieces.remove(at)),
            1 => pieces.insert(at, pieces[at].clone()),
            _ => choices.damage(&mut pieces[at]),
        }
        if pieces.is_empty() {
            break;
        }
    }
    if let Ok(read) = ShardState::decode_chunks(&pieces) {
        go_on(read);
    }
}

/// A state is stored, read, reported and moved on in time.
fn go_on(mut state: ShardState) {
    let pieces: Vec<Vec<u8>> = state.encode_chunks().collect();
    let restored = ShardState::decode_chunks(&pieces).expect("what is stored is read");
    assert!(restored.encode_chunks().eq(pieces), "as it was stored");
    for report in state.reports() {
        // `spent` is negative in a shard that has borrowed units, so it may have more free units than it was granted.
        let unspent = i128::from(report.free) + i128::from(report.reserved) + i128::from(report.returned);
        assert_eq!(unspent + report.spent, i128::from(report.granted_seen) + i128::from(report.minted));
    }
    for now in [state.next_due().unwrap_or_default(), Timestamp::FOREVER] {
        let tick = ShardCommand { now, ..command(ShardOp::Tick) };
        apply(&mut state, Position { leader: LEADER, index: 2 }, &tick);
    }
}

pub(super) fn enrollment() -> Enrollment {
    let experiment = ExperimentId::of("spring");
    let offers = vec![OfferKey(70), OfferKey(72)];
    let stratum = Some(Stratum { model: Some(ModelKey(5)), number: 9, outcome: OutcomeKey(2) });
    let phase = Phase(1_000);
    let sides = vec![Side {
        contest: Contest { model: ModelKey(6), champion: ModelKey(1), challenger: ModelKey(2) },
        phase,
        challenged: true,
        moved: false,
    }];
    Enrollment { experiment, control: true, phase, sides, window_days: 30, offers, stratum }
}

/// Returns the golden commands, with an enrollment in each take, and an event that feeds metrics.
fn actions() -> Vec<ShardOp> {
    let mut ops: Vec<ShardOp> = commands().into_iter().map(|(_, op)| op).collect();
    for op in &mut ops {
        if let ShardOp::Take(take) = op {
            take.enrollments.push(enrollment());
        }
    }
    ops.push(super::golden::event());
    ops
}

/// Returns the state that the commands produce.
fn state() -> ShardState {
    let mut state = ShardState::new();
    for op in actions() {
        apply(&mut state, Position { leader: LEADER, index: 1 }, &command(op));
    }
    state
}
