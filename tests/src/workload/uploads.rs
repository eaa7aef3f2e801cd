//! A data scientist who uploads model files in pieces, while nodes fail and offers are excluded.

use axum::body::Body;
use axum::http::Request;

use super::{PATIENCE_MS, Workload};
use crate::sim::host::{KEY, Slot};
use crate::sim::simulation::Simulation;

/// The pause between two uploads, in milliseconds.
const PAUSE_MS: u64 = 1_500;

/// The uploads of a run.
#[derive(Default)]
pub struct Uploads {
    /// The answer of the call in flight.
    call: Option<Slot>,
    /// The time of the last call.
    sent_ms: u64,
    /// The hashes of the files whose upload was acknowledged.
    pub stored: Vec<String>,
}

impl Workload {
    /// Sends the next file, or reads the answer to the last. A file whose upload has failed is sent again.
    pub(super) fn drive_uploads(&mut self, sim: &Simulation) {
        let Uploads { call, sent_ms, stored } = &mut self.uploads;
        if let Some(slot) = call {
            let reply = slot.lock().expect("no holder panics").take();
            stored.extend(
                reply
                    .iter()
                    .filter(|reply| reply.status == 200)
                    .filter_map(|reply| Some(reply.body["file"].as_str()?.to_owned())),
            );
            self.violations.extend(
                reply.iter().filter(|reply| reply.status == 400).map(|reply| format!("upload: {}", reply.body)),
            );
            if reply.is_some() || sim.now_ms >= *sent_ms + PATIENCE_MS {
                *call = None;
            }
        } else if !self.is_over
            && sim.now_ms >= self.lull_until_ms.max(*sent_ms + PAUSE_MS)
            && let Some(&host) = self.draws.pick(&sim.serving())
        {
            let form = format!(
                "--b\r\nContent-Disposition: form-data; name=file\r\n\r\ntree\nnum_class=1\nnum_tree_per_iteration=1\n\
                 max_feature_idx=0\nobjective=poisson\nfeature_names=customer.number\nTree=0\nnum_leaves=1\nleaf_value={}\n\
                 end of trees\nend of parameters\r\n--b--",
                stored.len()
            );
            let request = Request::post("/api/v1/model-files").header("x-api-key", KEY);
            let request = request.header("content-type", "multipart/form-data; boundary=b").body(Body::from(form));
            (*call, *sent_ms) = (sim.host(host).call(request.expect("it is well-formed")), sim.now_ms);
        }
    }
}
