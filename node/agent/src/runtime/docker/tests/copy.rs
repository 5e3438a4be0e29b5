//! What an engine is asked for when files are copied.

use super::*;

#[tokio::test]
async fn who_copies_to_where_a_containers_processes_begin_has_the_engine_asked_about_it_once() {
    let dir = tempfile::tempdir().unwrap();
    let (listener, runtime) = played(dir.path());
    let engine = async {
        let mut asked = Vec::new();
        loop {
            let (path, mut stream) = hear(&listener).await;
            asked.push(path.clone());
            if path.contains("/archive?") {
                return asked;
            }
            let container = r#"{"Id": "1f", "Config": {"WorkingDir": "/srv"}}"#;
            say(&mut stream, "200 OK", if path.contains("/version") { VERSION } else { container }).await;
        }
    };
    let files = stream::once(ready(Ok(Bytes::from("an archive")))).boxed();
    let asked = tokio::select! {
        asked = engine => asked,
        done = runtime.write_files("1f", "notes", files) => panic!("it was not answered: {done:?}"),
    };
    let [_version, _container, archive] = &asked[..] else { panic!("{asked:?}") };
    assert!(archive.contains("path=%2Fsrv%2Fnotes"), "{archive}");
}
