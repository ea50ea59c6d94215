//! Malformed messages and connections get a status with a reason, or the connection is closed. The node keeps running.

use fastrand::Rng;
use tonic::Code;

use super::invalid_values::{announcement, query, scan};
use super::protobuf::Message;
use super::raw::{call, call_preamble, check_status, frame, send_bytes};
use super::{NODES, TargetCluster, mutated, seeded_rng};

const METHODS: [&str; 10] = [
    "Overlay/Query",
    "Overlay/GetChunk",
    "Overlay/StreamChunks",
    "Overlay/Cancel",
    "Overlay/GetStatus",
    "Overlay/GetMetrics",
    "Overlay/Shutdown",
    "Peer/Hello",
    "Peer/Announce",
    "Peer/Scan",
];

fn random_bytes(rng: &mut Rng, max: usize) -> Vec<u8> {
    (0..rng.usize(0..max)).map(|_| rng.u8(..)).collect()
}

/// Makes random bytes undecodable. A `Shutdown` request that happened to be valid would be executed.
fn make_undecodable(mut bytes: Vec<u8>) -> Vec<u8> {
    // Wire type 7 does not exist.
    bytes.insert(0, 0x0f);
    bytes
}

/// Every node gets undecodable, random and mutated messages. Only A and B also get oversized ones.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn malformed_messages_get_error_status() {
    let mut rng = seeded_rng();
    let cluster = tokio::task::spawn_blocking(TargetCluster::start).await.expect("the cluster starts");
    for id in NODES {
        let channel = cluster.channel(id);
        for method in METHODS {
            for bytes in [vec![], random_bytes(&mut rng, 40), random_bytes(&mut rng, 4000)] {
                let code = check_status(&channel, method, make_undecodable(bytes), id).await;
                assert_ne!(code, Code::Ok, "{id} accepted malformed bytes as {method}");
            }
            if method != "Overlay/Shutdown" {
                for bytes in [vec![], random_bytes(&mut rng, 40), random_bytes(&mut rng, 4000)] {
                    check_status(&channel, method, bytes, id).await;
                }
            }
            // 17 MiB exceeds the limit of 16 MiB.
            let oversized_message = Message::new().bytes(1, vec![b'x'; 17 << 20]).0;
            if id < "C" {
                let code = check_status(&channel, method, oversized_message, id).await;
                assert_eq!(code, Code::OutOfRange, "{method}");
            }
        }
        for method in ["Overlay/Nothing", "Nothing/At", "Peer/"] {
            let status = call(&channel, method, vec![1]).await.expect_err("there is no such method");
            assert_eq!(status.code(), Code::Unimplemented, "{method}");
        }
        // Valid messages with a few mutated bytes.
        let valid_messages = [("Overlay/Query", query()), ("Peer/Scan", scan(id)), ("Peer/Announce", announcement(id))];
        for (method, message) in &valid_messages {
            for _ in 0..12 {
                check_status(&channel, method, mutated(&mut rng, &message.0), id).await;
            }
        }
    }
    tokio::task::spawn_blocking(move || {
        cluster.assert_healthy();
        cluster.shut_down();
    })
    .await
    .expect("the cluster is healthy");
}

/// Sends truncated and invalid HTTP/2 traffic. Frame type 0 is DATA.
#[test]
#[ignore = "long"]
fn malformed_connections_do_not_affect_node() {
    let mut rng = seeded_rng();
    let cluster = TargetCluster::start();
    const END_STREAM: u8 = 1;
    for id in NODES {
        let address = cluster.sandbox.address(id);
        send_bytes(&address, b"");
        send_bytes(&address, b"GET / HTTP/1.1\r\nHost: overlay\r\n\r\n");
        send_bytes(&address, &random_bytes(&mut rng, 2000));
        for method in METHODS {
            let call_prefix = call_preamble(method);
            let cut_at = rng.usize(..call_prefix.len());
            send_bytes(&address, &call_prefix[..cut_at]);
            send_bytes(&address, &mutated(&mut rng, &call_prefix));
            // Message headers that claim 100 bytes (3 follow), 4 GiB, and compression.
            for header in [[0, 0, 0, 0, 100, 1, 2, 3], [0, 255, 255, 255, 255, 1, 2, 3], [1, 0, 0, 0, 3, 1, 2, 3]] {
                for flags in [0, END_STREAM] {
                    send_bytes(&address, &[call_prefix.clone(), frame(0, flags, 1, &header)].concat());
                }
            }
            // Frames with a wrong length, an unknown type, or a stream that was never opened.
            let wrong_length =
                [call_prefix.clone(), vec![255, 255, 255, 0, 0, 0, 0, 0, 1], random_bytes(&mut rng, 300)].concat();
            send_bytes(&address, &wrong_length);
            let kind = rng.u8(..);
            let stream = rng.u32(..);
            let unknown_frame = frame(kind, rng.u8(..), stream, &random_bytes(&mut rng, 100));
            send_bytes(&address, &[call_prefix, unknown_frame].concat());
        }
    }
    cluster.assert_healthy();
    cluster.shut_down();
}
