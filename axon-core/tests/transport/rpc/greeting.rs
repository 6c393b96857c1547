//! The introduction: replicas that do not belong together end the connection, and say why.

use super::*;

#[tokio::test]
async fn wrong_clusters_and_removed_replicas_are_rejected_with_a_code() {
    let (a, b) = (tcp().await, tcp().await);
    let address = b.local_address();
    let server = TestRpcServer::start(b, 64);
    let rejected_peers = [
        (Hello { cluster_id: Some(ClusterId(8)), ..hello(1) }, RefusalCode::WrongCluster),
        (hello(66), RefusalCode::Removed),
    ];
    for (peer, expected) in rejected_peers {
        let error = rpc::dial(&*a, &address, &peer, None, DEADLINE).await.err().unwrap();
        let refused = matches!(&error, TransportError::Refused { code, .. } if *code == expected);
        assert!(refused, "{error:?}");
        let client = client_with(&a, &address, peer);
        for _ in 0..2 {
            // The second request gets the same error without a dial.
            assert_eq!(client.request(body("e"), DEADLINE).await, Err(error.clone()));
        }
    }
    assert_eq!(server.accepted.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn a_newer_dialer_is_rejected_with_advice_to_upgrade() {
    let (a, b) = (tcp().await, tcp().await);
    let address = b.local_address();
    let newer = Hello { protocol: PROTOCOL + 1, ..hello(1) };
    let (dialed, accepted) =
        tokio::join!(rpc::dial(&*a, &address, &newer, None, DEADLINE), async {
            rpc::accept(b.accept().await.unwrap(), DEADLINE, |_| {
                panic!("the decision is not reached")
            })
            .await
        });
    for error in [dialed.err().unwrap(), accepted.err().unwrap()] {
        let newer = RefusalCode::NewerProtocol;
        assert!(matches!(&error, TransportError::Refused { code, .. } if *code == newer));
        assert!(
            error.to_string().contains(&format!("upgrade the node with version {PROTOCOL}")),
            "{error}"
        );
    }
}

#[tokio::test]
async fn an_older_dialer_rejects_a_newer_acceptor() {
    let (a, b) = (tcp().await, tcp().await);
    let address = b.local_address();
    let older = hello(1);
    let (dialed, ()) = tokio::join!(rpc::dial(&*a, &address, &older, None, DEADLINE), async {
        let mut channel = b.accept().await.unwrap();
        channel.stream.next().await.unwrap().unwrap();
        let answer = Bytes::from_static(b"\x63\0 whatever protocol 99 says");
        channel.sink.send(answer).await.unwrap();
    });
    let error = dialed.err().unwrap();
    let older = RefusalCode::OlderProtocol;
    assert!(matches!(&error, TransportError::Refused { code, .. } if *code == older), "{error:?}");
    assert!(
        error.to_string().contains(&format!("upgrade the node with version {PROTOCOL}")),
        "{error}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_different_replica_at_the_address_gets_no_requests() {
    let RpcPair { a, server, .. } = connect_in_memory(64);
    let client = RpcClient::new(a, "b", hello(1), Some(NodeId(3)));
    let error = client.request(body("e"), DEADLINE).await.unwrap_err();
    assert!(matches!(&error, TransportError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("got id 2, expected id 3"), "{error}");
    assert!(server.handler.begun.lock().unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_dialer_that_sends_no_hello_is_dropped() {
    let network = MemNetwork::new();
    let (a, b) = (network.transport("a"), network.transport("b"));
    let _silent = a.connect("b", Lane::Control).await.unwrap();
    let channel = b.accept().await.unwrap();
    let late = rpc::accept(channel, SHORT_TIMEOUT, decide).await.err().unwrap();
    assert_eq!(late, TransportError::Timeout { waited: SHORT_TIMEOUT });
    // The other direction: nobody answers.
    let late = rpc::dial(&a, "b", &hello(1), None, SHORT_TIMEOUT).await.err().unwrap();
    assert!(matches!(late, TransportError::Unreachable { .. }), "{late}");
}
