//! Counts belong to what they count: the law "Edits" of docs/adr/0079, and its known cases.

use super::*;

impl Shop {
    async fn add_spent_metric(&self) {
        let metric = json!({"id": "m", "name": "spent", "aggregation": "sum", "outcomes": ["conversion", "click"]});
        self.import(json!({"behavioral-metrics": [metric]})).await;
    }

    /// Reports an order of Ann for the offer `a`, or its refund.
    async fn convert(&self, order: usize, value: i32) {
        let body = json!({"customerId": "ann", "offerId": "a", "outcome": "conversion",
            "orderId": order.to_string(), "conversionValue": value});
        self.report("respond", body).await;
    }

    async fn spent_metric(&self) -> Value {
        self.get("profiles/ann").await["metrics"]["spent"].take()
    }
}

#[tokio::test(start_paused = true)]
async fn a_paused_metric_keeps_counting() {
    let shop = Shop::open().await;
    shop.add_spent_metric().await;
    shop.convert(1, 900).await;

    shop.put("behavioral-metrics/m", json!({"status": "paused"})).await;
    shop.convert(2, 50).await;
    assert_eq!(shop.spent_metric().await, Value::Null);

    shop.put("behavioral-metrics/m", json!({"status": "active", "outcomes": ["click", "conversion"]})).await;
    assert_eq!(shop.spent_metric().await, 950);
}
