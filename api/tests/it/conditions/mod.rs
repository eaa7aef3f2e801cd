//! The tables of docs/reference/conditions.md are made from the cases that run here. `UPDATE_DOCS=1` writes them.

mod functions;
mod operators;
mod policies;

use crate::real_cases::Shop;

/// Holds the table after the mark `<!-- name -->` to these rows, of which the first is its header.
fn check_table(name: &str, rows: &[Vec<String>]) {
    static PAGE: std::sync::Mutex<()> = std::sync::Mutex::new(());
    let _alone = PAGE.lock();
    let mut lines: Vec<String> = rows.iter().map(|row| format!("| {} |", row.join(" | "))).collect();
    lines.insert(1, format!("|{}", "---|".repeat(rows[0].len())));
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/conditions.md");
    let page = std::fs::read_to_string(path).unwrap();
    let mark = format!("<!-- {name} -->\n");
    let (before, rest) = page.split_once(&mark).unwrap();
    let (table, after) = rest.split_once("\n\n").unwrap();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, format!("{before}{mark}{}\n\n{after}", lines.join("\n"))).unwrap();
    } else {
        assert_eq!(table.lines().collect::<Vec<_>>(), lines);
    }
}

fn row(cells: &[&str]) -> Vec<String> {
    cells.iter().map(ToString::to_string).collect()
}

#[tokio::test(start_paused = true)]
async fn the_rules_brought_from_other_tools_decide_as_their_page_says() {
    let shop = Shop::open().await;
    let (_, rules) =
        include_str!("../../../../docs/guide/bring-your-rules.md").split_once("## The rules in Proffer").unwrap();
    let lines: Vec<&str> = rules.lines().filter(|line| line.contains("| `{")).collect();
    assert!(lines.len() > 20);
    for line in lines {
        let cells: Vec<&str> = line.split('|').map(|cell| cell.trim().trim_matches('`')).collect();
        shop.rule(cells[2].parse().unwrap()).await;
        let offers = shop.offers_for(cells[3].parse().unwrap()).await;
        assert_eq!(if offers.is_empty() { "hidden" } else { "shown" }, cells[4], "{line}");
    }
}
