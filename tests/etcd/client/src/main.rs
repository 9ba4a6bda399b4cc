//! Increments a counter at the given URL until the key `stop` exists. Any error is fatal.
//!
//! It holds a lease, a lock and an election all the time, and watches its own counter.

#![forbid(unsafe_code)]

use etcd_client::{Client, Compare, CompareOp, Error, LockOptions, Txn, TxnOp};

const TTL_SECONDS: i64 = 600;

fn main() -> Result<(), Error> {
    let url = std::env::args().nth(1).expect("the argument is a URL");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(count(&url))
}

async fn count(url: &str) -> Result<(), Error> {
    let mut client = Client::connect([url], None).await?;
    let lease = client.lease_grant(TTL_SECONDS, None).await?.id();
    let (mut keeper, mut renewals) = client.lease_keep_alive(lease).await?;
    let lock = client
        .lock("lock", Some(LockOptions::new().with_lease(lease)))
        .await?;
    client.campaign("election", "anna", lease).await?;
    let mut watch = client.watch("counter", None).await?;
    assert!(watch.message().await?.is_some_and(|answer| answer.created()));

    let mut version = 0;
    while client.get("stop", None).await?.kvs().is_empty() {
        // A transaction that is executed twice fails its condition.
        let txn = Txn::new()
            .when([Compare::version("counter", CompareOp::Equal, version)])
            .and_then([TxnOp::put("counter", "", None)]);
        assert!(client.txn(txn).await?.succeeded(), "at version {version}");
        version += 1;

        let answer = watch.message().await?.expect("the watch stays open");
        let versions = answer
            .events()
            .iter()
            .map(|event| event.kv().map(|kv| kv.version()));
        assert_eq!(versions.into_iter().collect::<Vec<_>>(), [Some(version)]);

        keeper.keep_alive().await?;
        assert_eq!(
            renewals.message().await?.map(|answer| answer.ttl()),
            Some(TTL_SECONDS)
        );
    }

    let leader = client.leader("election").await?;
    assert_eq!(leader.kv().map(|kv| kv.value()), Some(&b"anna"[..]));
    assert_eq!(client.get(lock.key(), None).await?.count(), 1);
    client.unlock(lock.key()).await?;
    assert_eq!(client.get(lock.key(), None).await?.count(), 0);
    Ok(())
}
