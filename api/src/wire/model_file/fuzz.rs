//! Damaged model files and check rows: reading ends with an error or with a model that the catalog can store and score.

use proffer_engine::catalog::{Actor, Catalog, Command, FilePiece, Op};
use proffer_engine::keys::{Revision, TenantId};
use proffer_engine::time::Timestamp;
use proffer_fuzz::Choices;

use super::{FileOptions, Parsed, check, parse};
use crate::context::request::typed;

proffer_fuzz::targets!(lightgbm, xgboost_json, xgboost_ubjson);

/// Words that replace a number in a text file.
const NUMBERS: [&str; 12] =
    ["-1", "0", "1", "2", "10", "-7", "255", "65535", "4294967295", "1e308", "NaN", "-Infinity"];

fn lightgbm(bytes: &[u8]) {
    damaged(bytes, &["lightgbm-binary.txt", "lightgbm-linear.txt"]);
}

fn xgboost_json(bytes: &[u8]) {
    damaged(bytes, &["xgboost-binary.json", "xgboost-poisson.json"]);
}

fn xgboost_ubjson(bytes: &[u8]) {
    damaged(bytes, &["xgboost-binary-ubj.ubj", "xgboost-dart.ubj"]);
}

/// Replaces one number, so that the file stays readable and only its meaning breaks.
fn renumber(choices: &mut Choices<'_>, file: &mut Vec<u8>) {
    let from = choices.below(file.len());
    let start = from + file[from..].iter().take_while(|byte| !byte.is_ascii_digit()).count();
    let end = start + file[start..].iter().take_while(|byte| byte.is_ascii_digit() || **byte == b'.').count();
    file.splice(start..end, choices.pick(&NUMBERS).bytes());
}

fn damaged(bytes: &[u8], names: &[&str]) {
    let mut choices = Choices::new(bytes);
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/models").join(choices.pick(names));
    let [mut file, mut rows] =
        [path.clone(), path.with_extension("csv")].map(|path| std::fs::read(path).expect("it is committed"));
    match choices.below(5) {
        0 => choices.damage(&mut file),
        1 => choices.damage(&mut rows),
        2 => {
            let place = choices.below(file.len());
            file[place] = choices.byte();
        }
        _ => (0..=choices.below(3)).for_each(|_| renumber(&mut choices, &mut file)),
    }
    let options: FileOptions =
        typed(&proffer_engine::value::Value::map::<&str>([])).expect("every option has a default");
    let Parsed { forest, expressions, .. } = match parse(&file, &options) {
        Ok(parsed) => parsed,
        Err(reason) => return assert!(reason.len() < 1_000, "{reason}"),
    };
    let _any = check::check(&forest, &expressions, &rows, &|| true);
    for input in [f64::NAN, 0.0, -1.0, 1e300] {
        let inputs = vec![input; forest.head.features.len()];
        let _any = (forest.value(&inputs), forest.effects(&inputs));
    }
    let (hash, pieces) = FilePiece::with_hash(&forest);
    let mut catalog = Catalog::new();
    for op in [Op::CreateTenant]
        .into_iter()
        .chain(pieces.into_iter().map(|piece| Op::PutModelFile { hash: hash.clone(), piece }))
    {
        let command = Command { tenant: TenantId::new("t"), actor: Actor::system("fuzz"), at: Timestamp(0), op };
        catalog.apply(Revision(1), &command).expect("the catalog takes what the reader has accepted");
    }
    assert_eq!(Catalog::from_records(catalog.records()).expect("it can be read again").hash(), catalog.hash());
}
