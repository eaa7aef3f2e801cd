//! The handshake between two nodes: each identifies itself and checks the other.

use std::sync::Arc;

use tokio::time::timeout;

use super::framing::{Ended, FrameReader, FrameWriter};
use super::registry::{Side, Ticket};
use super::wire::{Greeting, MAGIC, PROTOCOLS, pack, reason_of, refusal, unpack};
use super::{Common, Hello, Lane};
use crate::ports::network::{Proof, Stream};
use crate::types::format::MIGRATION;
use crate::types::limits::{
    PEER_ABOUT_BYTES_MAX, PEER_ADDRESS_BYTES_MAX, PEER_HELLO_BYTES_MAX, PEER_STRANGER_BYTES_MAX, PEER_STRANGER_MS,
};
use crate::types::metrics::Counter;

/// The response to a client that speaks HTTP to the peer port.
const NOT_HTTP: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=utf-8\r\nConnection: close\r\n\r\n\
    This port is for the nodes of a proffer cluster, not for HTTP.\n";

/// A connection whose handshake has completed.
pub(super) struct Met {
    pub(super) hello: Hello,
    pub(super) reader: FrameReader,
    pub(super) writer: FrameWriter,
    pub(super) ticket: Ticket,
    /// The node's counter of received frames, shared by all its connections.
    pub(super) frames_received: Arc<Counter>,
}

/// Performs the dialing side of the handshake. If `expected` is given, the peer must be that node.
pub(super) async fn introduce(
    common: &Common,
    stream: Stream,
    lane: Lane,
    expected: Option<u64>,
) -> Result<Met, Ended> {
    let (mut reader, mut writer) = split(common, stream);
    writer.write(&[&MAGIC[..], &common.hello(lane).pack()].concat()).await?;
    writer.flush().await?;

    let mut magic = [0; MAGIC.len()];
    reader.exactly(&mut magic).await?;
    if magic != MAGIC {
        return Err(Ended::Breach(
            "the address is not the peer port of a Proffer node; \
             use the node's --peer address, and enable peer TLS on all nodes or on none"
                .to_owned(),
        ));
    }

    let mut answer = read_greeting(&mut reader).await?;
    if answer.0 == Greeting::Again {
        writer.write(&common.hello(lane).pack()).await?;
        writer.flush().await?;
        answer = read_greeting(&mut reader).await?;
    }

    let hello = hello_of(answer)?;
    let judged = match expected {
        Some(expected) if hello.node != expected => Err(format!(
            "the address belongs to node n{}, not n{expected}; no action is needed if n{expected} was just replaced, \
             and otherwise give each node its own --advertise-peer",
            hello.node
        )),
        Some(_) | None if hello.lane != lane => {
            Err("the peer answered for the wrong kind of connection; report this as a bug".to_owned())
        }
        Some(_) | None => check_identity(common, &hello)
            .and_then(|()| admit(common, &hello))
            .and_then(|()| common.registry.enter(&hello, Side::Ours)),
    };

    match judged {
        Ok(ticket) => {
            writer.write(&pack(&Greeting::Accepted, &[])).await?;
            writer.flush().await?;
            Ok(Met { hello, reader, writer, ticket, frames_received: Arc::clone(&common.frames_received) })
        }
        Err(reason) => {
            Err(refuse(&mut writer, &refusal(&reason), format!("this node refused the peer: {reason}")).await)
        }
    }
}

/// Performs the accepting side of the handshake. A given `proof` must confirm the peer's advertised address.
pub(super) async fn receive(common: &Common, stream: Stream, proof: Option<Proof>) -> Result<Met, Ended> {
    let (mut reader, mut writer) = split(common, stream);
    match timeout(common.config.dial_within, meet(common, &mut reader, &mut writer, proof)).await {
        Ok(Ok((hello, ticket))) => {
            Ok(Met { hello, reader, writer, ticket, frames_received: Arc::clone(&common.frames_received) })
        }
        Ok(Err(ended)) => {
            if matches!(ended, Ended::Refused(_) | Ended::Breach(_)) {
                // A connection closed with bytes unread is reset, and the reason would be lost.
                let patience = std::time::Duration::from_millis(PEER_STRANGER_MS);
                let _ = timeout(patience, reader.forget(PEER_STRANGER_BYTES_MAX)).await;
            }
            Err(ended)
        }
        Err(_) => Err(Ended::Silent(common.config.dial_within)),
    }
}

async fn meet(
    common: &Common,
    reader: &mut FrameReader,
    writer: &mut FrameWriter,
    proof: Option<Proof>,
) -> Result<(Hello, Ticket), Ended> {
    let mut magic = [0; MAGIC.len()];
    reader.exactly(&mut magic).await?;
    if magic != MAGIC {
        writer.write(NOT_HTTP.as_bytes()).await?;
        writer.flush().await?;
        writer.close().await?;
        return Err(Ended::Breach(
            "the client does not speak Proffer's peer protocol; \
             send HTTP to the --listen address, and enable peer TLS on all nodes or on none"
                .to_owned(),
        ));
    }

    let check = |hello: &Hello| match &proof {
        Some(proof) if !proof(&hello.address) => {
            Err("the connecting node's certificate is not for its advertised address; \
                 give it a --peer-cert that names that host"
                .to_owned())
        }
        Some(_) | None => check_identity(common, hello),
    };

    let mut hello = hello_of(read_greeting(reader).await?)?;
    writer.write(&MAGIC).await?;
    let mut judged = check(&hello);
    if judged.is_ok() && admit(common, &hello).is_err() {
        // A node listens before it joins, and then learns how far its peers have come. A hello from before that looks like an older disk's.
        writer.write(&pack(&Greeting::Again, &[])).await?;
        writer.flush().await?;
        hello = hello_of(read_greeting(reader).await?)?;
        judged = check(&hello).and_then(|()| admit(common, &hello));
    }
    if let Err(reason) = judged {
        let logged =
            format!("this node refused {} at {}: {reason}", name_of(hello.node), reason_of(hello.address.as_bytes()));
        return Err(refuse(writer, &refusal(&reason), logged).await);
    }

    writer.write(&common.hello(hello.lane).pack()).await?;
    writer.flush().await?;
    let (greeting, body) = read_greeting(reader).await?;
    match greeting {
        // Not before: whoever looks for another node at this address turns away now, and must not have taken the place of a connection that is sound.
        Greeting::Accepted => match common.registry.enter(&hello, Side::Theirs) {
            Ok(ticket) => Ok((hello, ticket)),
            Err(reason) => Err(Ended::Refused(format!("this node refused {}: {reason}", name_of(hello.node)))),
        },
        Greeting::Refused => {
            Err(Ended::Refused(format!("{} refused the connection: {}", name_of(hello.node), reason_of(&body))))
        }
        Greeting::Hello(_) | Greeting::Again => Err(Ended::Breach(
            "the peer neither accepted nor refused the handshake; check that all nodes run compatible releases"
                .to_owned(),
        )),
    }
}

/// Returns a node's name in messages. A node has the id 0 until it has joined.
fn name_of(node: u64) -> String {
    if node == 0 { "a joining node".to_owned() } else { format!("node n{node}") }
}

async fn read_greeting(reader: &mut FrameReader) -> Result<(Greeting, Vec<u8>), Ended> {
    unpack(reader.next(PEER_HELLO_BYTES_MAX).await?).map_err(|error| Ended::Breach(error.to_string()))
}

fn hello_of((greeting, body): (Greeting, Vec<u8>)) -> Result<Hello, Ended> {
    match greeting {
        Greeting::Hello(introduction) => {
            Hello::read(introduction, body).map_err(|error| Ended::Breach(error.to_string()))
        }
        Greeting::Refused => Err(Ended::Refused(format!("the peer refused the connection: {}", reason_of(&body)))),
        Greeting::Accepted | Greeting::Again => Err(Ended::Breach(
            "the peer sent handshake messages out of order; check that all nodes run compatible releases".to_owned(),
        )),
    }
}

async fn refuse(writer: &mut FrameWriter, bytes: &[u8], reason: String) -> Ended {
    let sending = async {
        writer.write(bytes).await?;
        writer.flush().await?;
        writer.close().await
    };
    match sending.await {
        Ok(()) => Ended::Refused(reason),
        Err(ended) => Ended::Refused(format!("{reason} (could not notify the peer: {ended})")),
    }
}

/// Checks the constant parts of a hello: protocol version, cluster id and node id.
fn check_identity(common: &Common, hello: &Hello) -> Result<(), String> {
    let (lowest, highest) = PROTOCOLS;
    if hello.lowest > highest || hello.highest < lowest {
        return Err(format!(
            "one node uses protocol {lowest} to {highest}, and the other {} to {}, so these builds cannot share a \
             cluster; run the same build on all nodes. {MIGRATION}",
            hello.lowest, hello.highest
        ));
    }

    let config = &common.config;
    if let (Some(here), Some(there)) = (config.cluster, hello.cluster)
        && here != there
    {
        return Err(
            "the nodes belong to two different clusters; correct a wrong --data or peer address, or start the stray \
             node on an empty data directory with --join"
                .to_owned(),
        );
    }
    if hello.cluster.is_none() && hello.node != 0 {
        return Err(format!("the peer claims to be node n{}, but names no cluster; report this as a bug", hello.node));
    }

    if hello.address.len() > PEER_ADDRESS_BYTES_MAX || hello.about.len() > PEER_ABOUT_BYTES_MAX {
        return Err("a node's handshake is too long; give that node a shorter --advertise-peer".to_owned());
    }
    if hello.nonce == common.nonce {
        return Err(format!(
            "{} has connected to itself; no action is needed if it replaces a member at the same address, and \
             otherwise give each node its own --advertise-peer",
            name_of(config.node)
        ));
    }
    if hello.node == config.node {
        return Err(format!(
            "both nodes claim to be n{}, so one runs on a copied data directory; start that node on an empty one",
            config.node
        ));
    }
    Ok(())
}

/// Compares a hello with what this node knows of the peer, and remembers the process.
fn admit(common: &Common, hello: &Hello) -> Result<(), String> {
    common.peer_admission.judge(hello, common.registry.has_met(hello))?;
    common.registry.meet(hello)
}

fn split(common: &Common, stream: Stream) -> (FrameReader, FrameWriter) {
    let (reader, writer) = tokio::io::split(stream);
    let silence = common.config.silence;
    (FrameReader::new(reader, silence), FrameWriter::new(writer, silence))
}
