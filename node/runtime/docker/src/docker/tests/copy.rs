//! Tests of the engine requests made when copying files.

use quorate_runtime::CopyRights;

use super::*;

#[test]
#[ignore = "the process of other tests' copies"]
fn copy_process() {
    quorate_runtime::host::copy::serve();
}

#[tokio::test]
async fn copy_to_relative_path_inspects_container_once() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = mock_engine(dir.path());
    let engine = async {
        let mut requests = Vec::new();
        loop {
            let (path, mut stream) = accept_request(&listener).await;
            requests.push(path.clone());
            if path.contains("/archive?") {
                return requests;
            }
            let container = r#"{"Id": "1f", "Config": {"WorkingDir": "/srv"}}"#;
            respond(&mut stream, "200 OK", if path.contains("/version") { VERSION } else { container }).await;
        }
    };
    let files = stream::once(ready(archive::scratch(&[("note", b"text")]))).boxed();
    let requests = tokio::select! {
        requests = engine => requests,
        done = runtime.write_files("1f", "notes", CopyRights::Node, files) => panic!("copy finished without an engine response: {done:?}"),
    };
    let [_version, _container, archive] = &requests[..] else { panic!("{requests:?}") };
    assert!(archive.contains("path=%2Fsrv%2Fnotes"), "{archive}");
}
