//! The HTTP server, with or without TLS. It accepts connections, limits their number, limits the time each may take to send a request and to read the
//! response, and drains.

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, Version, header};
use axum::response::Response;
use axum::{BoxError, Router};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::{GracefulShutdown, Watcher};
use proffer_api::Interface;
use proffer_api::admission::connections::{Connected, Connections};
use proffer_api::admission::rates::Client;
use proffer_api::problem::Problem;
use proffer_api::response::Pause;
use proffer_api::server::starting::Starting;
use proffer_cluster::types::task;
use proffer_console::Folder;
use rustix::io::Errno;
use rustls::ServerConfig;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_io_timeout::TimeoutWriter;
use tokio_rustls::TlsAcceptor;
use tower::Service;

use crate::limits::{ACCEPT_PAUSE, CLIENT_TIMEOUT, HEAD_BYTES_MAX, REFUSED_REMIND};

/// A running HTTP server. Signal or drop `drain` to stop accepting; `ended` resolves when all connections have closed.
pub(crate) struct Server {
    pub(crate) drain: oneshot::Sender<()>,
    pub(crate) ended: JoinHandle<()>,
}

/// The certificate that a server presents, read when a client connects; `None` for a server without TLS.
pub(crate) type Certificate = Option<Arc<ArcSwap<ServerConfig>>>;

/// An HTTP request handler. The extensions of each request hold the caller's address as a [`Client`].
pub(crate) trait Responder: Clone + Send + Sync + 'static {
    /// Answers one request.
    fn respond(&self, request: Request) -> impl Future<Output = Response> + Send;
}

impl Responder for Interface {
    fn respond(&self, request: Request) -> impl Future<Output = Response> + Send {
        self.answer(request)
    }
}

impl Responder for Router {
    async fn respond(&self, request: Request) -> Response {
        // A router is always ready.
        self.clone().call(request).await.unwrap_or_else(|never| match never {})
    }
}

/// The set of endpoints that an address serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ListenerRole {
    /// All endpoints. With `--admin`, this is the operators' address.
    Whole,
    /// All endpoints except `/metrics`, `/cluster` and the Studio.
    Clients,
}

impl ListenerRole {
    fn shows(self, path: &str) -> bool {
        self == ListenerRole::Whole || !(path == "/metrics" || path.starts_with("/cluster/"))
    }
}

/// Answers requests with the startup status until the node has started, and then passes all requests to the node.
#[derive(Clone)]
pub(crate) struct StartupSwitch<N> {
    pub(crate) starting: Arc<Starting>,
    node: Arc<OnceLock<N>>,
}

impl<N: Responder> StartupSwitch<N> {
    pub(crate) fn new(starting: Starting) -> Self {
        StartupSwitch { starting: Arc::new(starting), node: Arc::new(OnceLock::new()) }
    }

    /// Passes all further requests to `node`.
    pub(crate) fn open(&self, node: N) {
        // There is one node behind it, and it opens once.
        let _ = self.node.set(node);
    }

    /// Returns the service that exposes the endpoints of `role`, and the static files of `folders`.
    pub(crate) fn behind(&self, role: ListenerRole, folders: Vec<Folder>) -> ListenerService<N> {
        ListenerService { switch: self.clone(), role, folders: folders.into() }
    }
}

/// The service at one address of a node, limited to the endpoints of that address's role.
#[derive(Clone)]
pub(crate) struct ListenerService<N> {
    switch: StartupSwitch<N>,
    role: ListenerRole,
    folders: Arc<[Folder]>,
}

impl<N: Responder> Responder for ListenerService<N> {
    async fn respond(&self, request: Request) -> Response {
        let path = request.uri().path();
        let starting = &self.switch.starting;
        if let Some(problem) = ambiguity(&request) {
            return starting.finish(&request, ([(header::CONNECTION, "close")], *problem));
        }
        if let Some(file) = self.folders.iter().find_map(|folder| folder.answer(&request)) {
            return file.map(Body::from);
        }
        match self.switch.node.get() {
            _ if !self.role.shows(path) => starting.finish(&request, Problem::unknown_route(path)),
            Some(node) => node.respond(request).await,
            None => starting.answer(&request),
        }
    }
}

/// Serves `responder` to every client that connects and gets a slot in `connections`.
pub(crate) fn serve(
    listener: TcpListener,
    certificate: Certificate,
    connections: Arc<Connections>,
    responder: impl Responder,
) -> Server {
    serve_within(ClientListener { listener, connections, last_warning: None }, certificate, responder, CLIENT_TIMEOUT)
}

fn serve_within(
    mut clients: ClientListener,
    certificate: Certificate,
    responder: impl Responder,
    patience: Duration,
) -> Server {
    let (drain, mut drained) = oneshot::channel::<()>();
    let ended = task::spawn(async move {
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(patience).max_buf_size(HEAD_BYTES_MAX);
        // Never copy an answer into the connection's buffer: its tenant is charged only while the original lives.
        http.writev(true);

        let conversations = GracefulShutdown::new();
        // Who is still shaking hands when the server ends has asked for nothing yet.
        let (serving, _) = watch::channel(());

        loop {
            let (stream, client, slot) = tokio::select! {
                biased;
                _ = &mut drained => break,
                accepted = clients.next() => accepted,
            };

            let acceptor = certificate.as_ref().map(|current| TlsAcceptor::from(current.load_full()));
            let responder = responder.clone();
            let http = http.clone();
            let watcher = conversations.watcher();
            let mut served = serving.subscribe();
            tokio::spawn(async move {
                let ended = match acceptor {
                    None => handle_connection(&http, stream, client, responder, watcher, patience).await,
                    Some(acceptor) => tokio::select! {
                        biased;
                        _ = served.changed() => return,
                        handshake = timeout(patience, acceptor.accept(stream)) => match handshake {
                            Ok(Ok(stream)) => {
                                handle_connection(&http, stream, client, Secure(responder), watcher, patience).await
                            }
                            Ok(Err(error)) => Err(error.into()),
                            Err(late) => Err(late.into()),
                        },
                    },
                };

                if let Err(error) = ended {
                    // Clients come and go as they please.
                    tracing::debug!(%error, "a client's connection ended early; no action is needed");
                }
                drop(slot);
            });
        }

        drop((clients, serving));
        conversations.shutdown().await;
    });
    Server { drain, ended }
}

async fn handle_connection<S>(
    http: &http1::Builder,
    stream: S,
    client: Client,
    responder: impl Responder,
    watcher: Watcher,
    patience: Duration,
) -> Result<(), BoxError>
where
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    // The next call waits until then, in nanoseconds since the connection began.
    let started = Instant::now();
    let paused = &AtomicU64::new(0);
    let responder = &responder;

    let service = service_fn(move |request: hyper::Request<Incoming>| async move {
        let mut request = request.map(Body::new);
        request.extensions_mut().insert(client);

        let until = paused.load(Ordering::Relaxed);
        if until > 0 {
            sleep_until(started + Duration::from_nanos(until)).await;
            paused.store(0, Ordering::Relaxed);
        }

        let response = responder.respond(request).await;
        if let Some(Pause(length)) = response.extensions().get() {
            paused.store((started.elapsed() + *length).as_nanos() as u64, Ordering::Relaxed);
        }
        Ok::<_, Infallible>(response)
    });

    let mut stream = TimeoutWriter::new(stream);
    stream.set_timeout(Some(patience));
    let connection = http.serve_connection(TokioIo::new(Box::pin(stream)), service);
    Ok(watcher.watch(connection).await?)
}

/// Returns a problem if a proxy might parse the request differently from this node (RFC 9112, 3.2 and 6.1).
fn ambiguity(request: &Request) -> Option<Box<Problem>> {
    let hosts = request.headers().get_all(header::HOST).iter().count();
    if hosts > 1 || hosts == 0 && request.version() != Version::HTTP_10 {
        return Some(Problem::invalid("/headers/Host", "must appear exactly once").into());
    }
    let mut codings = request.headers().get_all(header::TRANSFER_ENCODING).iter();
    let is_plain = codings.next().is_none_or(|coding| coding.as_bytes().eq_ignore_ascii_case(b"chunked"))
        && codings.next().is_none();
    (!is_plain)
        .then(|| Problem::invalid("/headers/Transfer-Encoding", "must be chunked, and appear at most once").into())
}

/// A responder that adds an HSTS header, which tells browsers to use TLS for a year.
#[derive(Clone)]
struct Secure<A>(A);

impl<A: Responder> Responder for Secure<A> {
    async fn respond(&self, request: Request) -> Response {
        let mut response = self.0.respond(request).await;
        response.headers_mut().insert(header::STRICT_TRANSPORT_SECURITY, HeaderValue::from_static("max-age=31536000"));
        response
    }
}

/// The listener for client connections.
struct ClientListener {
    listener: TcpListener,
    connections: Arc<Connections>,
    /// Time of the last warning about a refused connection.
    last_warning: Option<Instant>,
}

impl ClientListener {
    /// Accepts the next connection for which a slot is free.
    async fn next(&mut self) -> (TcpStream, Client, Connected) {
        loop {
            match self.listener.accept().await {
                Ok((stream, address)) => {
                    let address = address.ip();
                    if let Some(slot) = self.connections.take(address) {
                        // Without it an answer waits for the acknowledgment of the one before; a failure is the connection's own.
                        let _ = stream.set_nodelay(true);
                        return (stream, Client(address), slot);
                    }
                    self.warn_refused(address);
                }
                Err(error) if is_client_error(&error) => {}
                Err(error) => {
                    let remedy = match Errno::from_io_error(&error) {
                        Some(Errno::MFILE) => "raise the node's limit on open files (`ulimit -n`)",
                        Some(Errno::NFILE) => "raise the machine's limit on open files",
                        Some(Errno::NOMEM | Errno::NOBUFS) => "free or add memory on this machine",
                        _ => "check this machine's network",
                    };
                    tracing::error!(%error, "cannot accept a connection, and will retry; if this persists, {remedy}");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    fn warn_refused(&mut self, address: IpAddr) {
        if self.last_warning.is_none_or(|last| last.elapsed() >= REFUSED_REMIND) {
            self.last_warning = Some(Instant::now());
            let open = self.connections.count();
            let reason = if open >= self.connections.limit() {
                "the node has reached its connection limit; make clients reuse connections, or add nodes"
            } else {
                "this client address has used up its share of the connection limit; make that client reuse connections"
            };
            tracing::warn!(%address, open, "refused a connection, because {reason}");
        }
    }
}

fn is_client_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset};
    [ConnectionAborted, ConnectionRefused, ConnectionReset].contains(&error.kind())
}

#[cfg(test)]
mod tests {
    use axum::Extension;
    use axum::http::StatusCode;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::time::sleep;

    use super::*;
    use crate::adapters::clock::tick_while_idle;
    use crate::adapters::entropy::SystemEntropy;
    use crate::compose::{Composition, folders};

    const PATIENCE: Duration = Duration::from_millis(300);

    async fn start() -> (Server, std::net::SocketAddr) {
        start_among(Connections::new(100).into()).await
    }

    async fn start_among(connections: Arc<Connections>) -> (Server, std::net::SocketAddr) {
        tick_while_idle();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let slow = || async {
            sleep(3 * PATIENCE).await;
            "late"
        };
        let pausing = || async { Extension(Pause(3 * PATIENCE)) };
        let router = Router::new().route("/", get(|| async { "hello" })).route("/slow", get(slow));
        let router = router.route("/pausing", get(pausing)).route("/large", get(|| async { "x".repeat(8_000_000) }));
        (serve_within(ClientListener { listener, connections, last_warning: None }, None, router, PATIENCE), address)
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_never_ends_its_head_is_cut_off_however_it_drips() {
        let (_server, address) = start().await;
        for drip in [Duration::from_secs(60), PATIENCE / 10] {
            let begin = Instant::now();
            let (mut read, mut write) = TcpStream::connect(address).await.unwrap().into_split();
            write.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nX-Long: ").await.unwrap();
            let dripping = tokio::spawn(async move {
                loop {
                    sleep(drip).await;
                    if write.write_all(b"x").await.is_err() {
                        break;
                    }
                }
            });
            let cut = timeout(Duration::from_secs(10), read.read_to_end(&mut Vec::new())).await;
            // A reset is an end as well.
            assert!(cut.is_ok(), "the connection is still open");
            assert!(begin.elapsed() >= PATIENCE);
            dripping.abort();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_its_answer_is_cut_off_and_one_that_reads_slowly_is_not() {
        let connections = Arc::new(Connections::new(100));
        let (_server, address) = start_among(Arc::clone(&connections)).await;
        let mut asked = Vec::new();
        for _ in 0..2 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET /large HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
            asked.push(stream);
        }
        let mut read = 0;
        let mut piece = vec![0; 1_000_000];
        let begin = Instant::now();
        while read < 8_000_000 {
            let count = asked[0].read(&mut piece).await.unwrap();
            assert!(count > 0, "cut off after {read} bytes");
            read += count;
            sleep(PATIENCE / 10).await;
        }
        while connections.count() > 0 {
            assert!(begin.elapsed() < Duration::from_secs(20), "who does not read is still served");
            sleep(PATIENCE / 10).await;
        }
    }

    #[tokio::test(start_paused = true)]
    async fn no_client_takes_all_places() {
        let connections = Arc::new(Connections::new(10));
        let (_server, address) = start_among(Arc::clone(&connections)).await;
        let mut open = Vec::new();
        for _ in 0..9 {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
            assert!(stream.read(&mut [0; 1_000]).await.unwrap() > 0);
            open.push(stream);
        }
        let mut refused = TcpStream::connect(address).await.unwrap();
        // A reset is an end as well.
        assert_eq!(refused.read(&mut [0; 1]).await.unwrap_or(0), 0);
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let mut other = socket.connect(address).await.unwrap();
        other.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        assert!(other.read(&mut [0; 1_000]).await.unwrap() > 0);
    }

    #[tokio::test(start_paused = true)]
    async fn what_comes_on_a_connection_that_pauses_waits_and_other_connections_do_not() {
        let (_server, address) = start().await;
        let mut one = TcpStream::connect(address).await.unwrap();
        let mut other = TcpStream::connect(address).await.unwrap();
        let ask = async |stream: &mut TcpStream, path: &str| {
            stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await.unwrap();
            assert!(stream.read(&mut [0; 1_000]).await.unwrap() > 0);
            Instant::now()
        };
        let begin = Instant::now();
        ask(&mut one, "/pausing").await;
        let (late, soon) = tokio::join!(ask(&mut one, "/"), ask(&mut other, "/"));
        assert!(late - begin >= 3 * PATIENCE);
        assert!(soon < late);
        // The other one has been idle for too long.
        other = TcpStream::connect(address).await.unwrap();
        let (soon, late) = tokio::join!(ask(&mut one, "/"), ask(&mut other, "/slow"));
        assert!(soon < late, "it pauses once");
    }

    #[tokio::test(start_paused = true)]
    async fn a_quick_head_may_wait_long_for_its_answer_and_one_under_way_is_finished_when_the_server_drains() {
        let (server, address) = start().await;
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        let mut seen = vec![0; 1_000];
        let count = stream.read(&mut seen).await.unwrap();
        assert!(seen[..count].starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&seen));
        stream.write_all(b"GET /slow HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        sleep(PATIENCE / 3).await;
        server.drain.send(()).unwrap();
        let mut late = String::new();
        stream.read_to_string(&mut late).await.unwrap();
        assert!(late.starts_with("HTTP/1.1 200") && late.ends_with("late"), "{late}");
        timeout(Duration::from_secs(10), server.ended).await.expect("the server ends").unwrap();
        assert!(TcpStream::connect(address).await.is_err(), "it takes no new connections");
    }

    #[tokio::test]
    async fn only_the_operators_address_serves_the_cluster_and_the_console() {
        let switch = StartupSwitch::new(Starting::new(Arc::new(SystemEntropy)));
        let paths = ["/api/v1/offers", "/livez", "/cluster/status", "/metrics"];
        switch.open(paths.into_iter().fold(Router::new(), |router, path| router.route(path, get(async || "yes"))));
        for (role, has_console, expected) in [
            (ListenerRole::Whole, true, [200, 200, 200, 200, 200]),
            (ListenerRole::Whole, false, [200, 200, 200, 200, 404]),
            (ListenerRole::Clients, true, [200, 200, 404, 404, 404]),
        ] {
            for (path, expected) in paths.into_iter().chain(["/console"]).zip(expected) {
                let request = Request::get(path).header("Host", "x").body(Body::empty()).unwrap();
                assert_eq!(
                    switch
                        .behind(
                            role,
                            folders(
                                &Composition { has_console, ..Composition::alone(([127, 0, 0, 1], 0).into()) },
                                role
                            )
                        )
                        .respond(request)
                        .await
                        .status(),
                    expected,
                    "{role:?} {path}"
                );
            }
        }
    }

    #[tokio::test]
    async fn refusals_of_the_listener_have_a_request_id() {
        let service = StartupSwitch::<Router>::new(Starting::new(Arc::new(SystemEntropy)))
            .behind(ListenerRole::Clients, Vec::new());
        for (request, status) in [(Request::get("/livez"), 400), (Request::get("/metrics").header("Host", "x"), 404)] {
            let response = service.respond(request.body(Body::empty()).unwrap()).await;
            assert_eq!(response.status(), status);
            assert!(["x-request-id", "cache-control"].iter().all(|name| response.headers().contains_key(*name)));
        }
    }

    #[tokio::test]
    async fn probes_answer_before_the_node_and_the_node_from_then_on() {
        let switch = StartupSwitch::new(Starting::new(Arc::new(SystemEntropy)));
        let ask = async |path: &str| {
            let request = Request::builder().uri(path).header("Host", "x").body(Body::empty()).unwrap();
            switch.behind(ListenerRole::Whole, Vec::new()).respond(request).await.status()
        };
        assert_eq!((ask("/livez").await, ask("/readyz").await), (StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE));
        assert_eq!(ask("/api/v1/offers").await, StatusCode::SERVICE_UNAVAILABLE);
        switch.open(Router::new().route("/api/v1/offers", get(|| async { "all of them" })));
        assert_eq!((ask("/api/v1/offers").await, ask("/elsewhere").await), (StatusCode::OK, StatusCode::NOT_FOUND));
    }
}
