//! Damaged bytes as packed values and impressions.

use proffer_fuzz::Choices;

use super::*;
use crate::profile::command::patch::PackedValues;

proffer_fuzz::targets!(damaged_values, damaged_patches, damaged_impressions);

fn damaged_values(bytes: &[u8]) {
    let mut choices = Choices::new(bytes);
    let values =
        [Value::Number(1.5), Value::Number(1e300), "gold".into(), "2027-01-04".into(), Value::list([Value::Null])];
    let mut bytes = encode(&Values::from_iter((0..).step_by(9).map(Symbol).zip(values)));
    choices.damage(&mut bytes);

    let Ok(read) = decode::<Values>("values", &bytes) else { return };
    let count = read.unpacked(&TextTable::default()).count();
    assert!(!read.is_sound() || count == read.len());
}

fn damaged_patches(bytes: &[u8]) {
    let mut choices = Choices::new(bytes);
    let values =
        [Value::Number(1.5), "2027-01-04".into(), Value::Null, Value::map([("a", Value::list([true.into()]))])];
    let mut bytes = encode(&PackedValues::of(&values.map(|value| ("name", value))));
    choices.damage(&mut bytes);

    let Ok(patch) = decode::<PackedValues>("a patch", &bytes) else { return };
    let Some(pairs) = patch.read() else { return };
    let changes = Vec::from_iter((0..).map(Symbol).zip(pairs.into_iter().map(|(_, value)| value)));
    assert!(Values::default().patched(&changes, choices.flag()).is_sound());
}

fn damaged_impressions(bytes: &[u8]) {
    let mut choices = Choices::new(bytes);
    let count = *choices.pick(&[3, 40, 170]);
    let all = (0..count).map(|number| seen(START.plus_ms(i64::from(number) * HOUR_MS), number % 3));
    let mut bytes = encode(&Impressions::from_iter(all));
    choices.damage(&mut bytes);

    let Ok(mut read) = decode::<Impressions>("impressions", &bytes) else { return };
    let mut plain = Vec::from_iter(read.iter());
    for edit in [Edit::Insert(20, 1), Edit::Age(30, 2)] {
        apply(&edit, HOUR_MS, &mut read, &mut plain);
        compare(&read, &plain, DAY_MS as f64, START);
    }
}
