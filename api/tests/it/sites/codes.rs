//! Personal promotion codes on web pages.

use super::*;

#[tokio::test(start_paused = true)]
async fn a_page_gets_a_personal_code_only_with_a_customer_token() {
    let shop = Shop::open(json!([]), json!({"trustClaimedIds": true})).await;
    shop.node.create("code-pools", r#"{"name": "P", "offerId": "Bike", "kind": "generated"}"#).await;
    shop.node.ok("PUT", "/api/v1/creatives/Bike", r#"{"content": "Bike with {{promotion.code}}"}"#).await;
    let own = shop.hero(json!({"customer": shop.token("Web", json!({})).await})).await;
    assert_eq!(own["content"].as_str().map(str::len), Some("Bike with ".len() + 16), "{own}");

    assert_eq!(shop.hero(json!({})).await["content"]["title"], "Book");
    assert_eq!(ad_name(&shop.ads("ann", json!({})).await[0]), "Book", "a claimed id is no proof");
}
