//! Each hint of a source leads back to a healthy site.

use std::fs;

use quorate_tests::e2e::{
    cluster::{DevCluster, WAIT_TIMEOUT},
    wait::{ensure, wait_for},
};

use super::{
    LimitedUser,
    commits::project,
    push_image,
    server::{GitServer, HTTPS_FLAGS, HTTPS_URL},
    start_registry, wait_for_commit,
};

/// Waits for a problem, and returns the first command in its hint.
fn hinted_command(cluster: &DevCluster, reason: &str) -> String {
    wait_for(reason, 2 * WAIT_TIMEOUT, || {
        let list: serde_json::Value = serde_json::from_str(&cluster.run("problems -o json").stdout).unwrap();
        let problem = list["problems"].as_array().into_iter().flatten().find(|it| it["reason"] == reason);
        let command =
            problem.and_then(|problem| problem["hint"].as_str()?.split("`quorate ").nth(1)?.split('`').next());
        command.map(|command| command.replace("-n shop", "")).ok_or_else(|| list.to_string())
    })
}

#[test]
fn each_hint_leads_back_to_a_healthy_site() {
    let cluster = DevCluster::single_node();
    let (server, registry) = (GitServer::start(&cluster), start_registry(&["n1"]));
    let [first, second] = ["ann", "ben"].map(|name| LimitedUser::add(&cluster, name, "admin"));
    let keys = "volumes: ['./site:/site'], environment: [SITE, URL], x-quorate: {update: notify}";
    let push = |page: &str| {
        server.write("deploy/site/page", page);
        server.push("-S../user")
    };
    let encrypt = |recipient: &str| {
        server.shell(&format!("echo PIN=correct-horse | age -r {} >clone/deploy/.env.age", recipient.trim()))
    };
    let inside = |command: &str| second.succeed(&format!("compose -p shop exec -T web /busybox {command}"));
    server.write("deploy/compose.yaml", &project("stable", keys));
    server.write("deploy/.env", "URL=db://${PIN}");
    server.write("deploy/site/logo", "version https://git-lfs.github.com/spec/v1\noid sha256:0\nsize 1\n");
    server.shell("git -C clone config gpg.format ssh; ln -s page clone/deploy/site/link");
    encrypt(&cluster.run_ok("follow key other"));
    push("one");

    let moved = HTTPS_URL.replace("shop.git", "moved");
    first.run(&format!("follow {moved} -p shop {HTTPS_FLAGS}")).assert_error(1, &["redirects to another host"]);
    let url = HTTPS_URL.replace("shop.git", "renamed");
    let follow = format!("follow {url} -p shop --token-file token --interval 5s -e SITE=berlin");
    first.run(&format!("{follow} --signers-file user.pub")).assert_error(1, &["--ca-file of `quorate follow set`"]);
    first.run("follow set shop --ca-file ca.pem").assert_error(1, &["--path of `quorate follow set`"]);
    first.run("follow set shop --path deploy").assert_error(1, &["not encrypted for this site"]);
    encrypt(&first.succeed(&hinted_command(&cluster, "CommitFailed")));
    wait_for_commit(&cluster, &push("two"));
    assert!(inside("cat /site/link") == "two" && inside("env").contains("URL=db://correct-horse"));
    assert!(second.run("follow list").stderr.contains("pointer of Git LFS"));

    inside("cp /site/page /site/upload");
    push("three");
    let keep = hinted_command(&cluster, "CommitFailed");
    second.succeed(&keep.replace("--keep-", "--replace-"));
    assert_eq!(inside("cat /site/link"), "three");

    push_image(&registry, "2");
    let _ = cluster.run_ok(r#"patch -n shop configmap/quorate-source-shop.images -p {"data":{"status":"{}"}}"#);
    second.succeed(&hinted_command(&cluster, "ImageUpdateAvailable"));
    assert!(inside("env").contains("IMAGE=2"));

    // Neither a new author nor the address alone changes what the site runs.
    second.succeed("compose -p shop rollback");
    let _ = cluster.run_ok("user revoke ann");
    let renewal = hinted_command(&cluster, "SourceStopped");
    second.run(&follow).assert_error(1, &["only signed commits", "--no-signers"]);
    let question = second.run(&renewal);
    question.assert_error(1, &["not confirmed"]);
    assert!(question.stderr.contains("branch main, path deploy"), "{question}");
    assert!(second.succeed(&format!("{renewal} --yes")).contains("changes nothing"));
    assert!(["SITE=berlin", "IMAGE=1"].iter().all(|it| inside("env").contains(it)));

    second.succeed(r#"patch secret/quorate-source-shop -p {"stringData":{"a":"b"}}"#);
    let renewal = hinted_command(&cluster, "SourceUnauthorized");
    second.run(&renewal).assert_error(1, &["not confirmed"]);
    second.succeed(&format!("{renewal} --yes"));

    fs::rename(server.path("shop.git"), server.path("away")).unwrap();
    second.run("follow run shop").assert_error(1, &["it keeps trying"]);
    fs::rename(server.path("away"), server.path("shop.git")).unwrap();
    wait_for_commit(&cluster, &push("four"));
    assert!(inside("cat /site/link") == "four" && inside("env").contains("IMAGE=1"));
    wait_for("a site without problems", WAIT_TIMEOUT, || {
        let problems = second.run("problems").stdout;
        ensure(["Source", "Commit", "Image", "Release"].iter().all(|it| !problems.contains(it)), problems)
    });
}
