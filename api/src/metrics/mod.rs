//! `GET /metrics`: what operators watch, in Prometheus' text format. What each is for stands in `docs/metrics.md`, which a test holds to
//! this.

mod encoder;
mod families;

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use proffer_cluster::client::gauges::Figures;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::encoding::prometheus_text::{CONTENT_TYPE, encode};
use prometheus_client::registry::Registry;

use crate::auth::access::{Content, MONITOR, Route, route};
use crate::context::app::App;
use crate::context::handler_error::Answered;
use crate::context::request::Asked;
use crate::gate::Routes;
use encoder::Pen;

/// What one scrape is written from.
#[derive(Debug)]
struct Scrape {
    app: Arc<App>,
    figures: Figures,
}

impl Collector for Scrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        families::write(&mut Pen::new(encoder), &self.app, &self.figures)
    }
}

/// `GET /metrics`.
pub async fn scrape(asked: Arc<Asked>) -> Answered {
    let mut figures = asked.handle().figures().await;
    figures.usage.iter_mut().for_each(|(tenant, tables)| tables.extend(asked.app.usage(tenant)));
    let mut registry = Registry::default();
    registry.register_collector(Box::new(Scrape { app: Arc::clone(&asked.app), figures }));
    let mut text = String::new();
    encode(&mut text, &registry).expect("a string takes everything");
    let mut response = Response::new(Body::from(text));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(CONTENT_TYPE));
    Ok(response)
}

/// Adds `GET /metrics`.
pub(crate) fn routes(routes: Routes) -> Routes {
    routes.on(
        Route { in_trouble: true, ..route("GET", "/metrics", MONITOR) }
            .says("What this node counts, in Prometheus' format")
            .answers(&[200], Content::Text),
        scrape,
    )
}
