//! Tests for opening a store on a full disk.

use std::io;

use super::{LoopMount, put_noise};
use crate::{
    OpenError,
    tests::fixture::{CLUSTER, open_alone},
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn root_open_fails_on_full_disk_and_succeeds_once_space_is_free() {
    let mounted = LoopMount::new(256);
    let path = mounted.disk().join("store");
    let store = open_alone(&path, CLUSTER, 1).await.unwrap();
    store.initialize().await.unwrap();
    for number in 1..=3 {
        put_noise(&store, &number.to_string(), number).await.unwrap();
    }
    store.shutdown().await;

    mounted.set_free_space(0);
    let error = open_alone(&path, CLUSTER, 1).await.err().expect("opening must fail on a full disk");
    let full = matches!(&error, OpenError::Io { source, .. } if source.kind() == io::ErrorKind::StorageFull);
    assert!(full, "{error:?}");

    mounted.set_free_space(u64::MAX);
    let store = open_alone(&path, CLUSTER, 1).await.unwrap();
    assert_eq!(store.rows("/").unwrap().1.len(), 3);
    store.shutdown().await;
}
