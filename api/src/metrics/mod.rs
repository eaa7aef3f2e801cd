//! `GET /metrics`: the node's metrics in the Prometheus text format. `docs/reference/metrics.md` describes each metric,
//! and a test keeps that page in sync.

mod encoder;
mod families;

use std::sync::Arc;

use axum::http::header;
use axum::response::IntoResponse;
use proffer_cluster::client::gauges::Gauges;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::prometheus_text::{CONTENT_TYPE, encode};
use prometheus_client::registry::Registry;

use crate::auth::access::{Content, MONITOR, Route, route};
use crate::auth::tags;
use crate::context::app::App;
use crate::context::request::{HandlerResult, RequestContext};
use crate::gate::Routes;
use encoder::MetricsEncoder;

/// The data source of one scrape.
#[derive(Debug)]
struct Scrape {
    app: Arc<App>,
    gauges: Gauges,
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        families::write(&mut MetricsEncoder(encoder), &self.app, &self.gauges)
    }
}

/// `GET /metrics`.
pub async fn scrape(ctx: Arc<RequestContext>) -> HandlerResult {
    let mut gauges = ctx.handle().gauges().await;
    gauges.usage.iter_mut().for_each(|(tenant, tables)| tables.extend(ctx.app.usage(tenant)));
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Scrape { app: Arc::clone(&ctx.app), gauges }));
    let mut text = String::new();
    encode(&mut text, &registry).expect("a string takes everything");
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], text).into_response())
}

/// Adds `GET /metrics`.
pub(crate) fn routes(routes: Routes) -> Routes {
    routes.tag(tags::MONITORING).on(
        Route { works_without_lease: true, ..route("GET", "/metrics", MONITOR) }
            .summary("Get metrics")
            .description("Returns this node's metrics in the Prometheus text format.")
            .answers(&[200], Content::Text),
        scrape,
    )
}
