//! Stories about data that is not what was written, with real processes on loopback: whoever finds its own damaged takes no part, says so,
//! and is filled anew by the others.

#![expect(clippy::unwrap_used, reason = "a story that cannot go on has failed")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use quorate_tests::{
    e2e::wait::{so, until},
    loopback::{Machines, PATIENCE, config_map},
};

/// The file that the log of a store was written to last.
fn log(data: &Path) -> PathBuf {
    let files = fs::read_dir(data.join("store/log")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|ending| ending == "log")).max().unwrap()
}

/// What is damaged, and how.
type Damage<'a> = (&'static str, &'a dyn Fn(&Path));

/// Flips one bit in the middle of what was written to a file, which has zeros behind that.
fn flip(path: &Path) {
    let mut bytes = fs::read(path).unwrap();
    let middle = bytes.iter().rposition(|byte| *byte != 0).unwrap() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes).unwrap();
}

/// The id of a member, as `quorate status` shows it.
fn id(machines: &Machines, asked: &str, name: &str) -> String {
    let shown = machines.ask(asked, "status -o json").done();
    let shown: serde_json::Value = serde_json::from_str(&shown).unwrap();
    let member = shown["members"].as_array().unwrap().iter().find(|member| member["name"] == name).unwrap();
    member["id"].to_string()
}

#[test]
fn a_node_whose_files_were_damaged_says_so_and_is_filled_anew_by_the_others_under_another_id() {
    let mut machines = Machines::new();
    machines.found();
    let log = |data: &Path| flip(&log(data));
    let current = |data: &Path| fs::remove_file(data.join("store/db/CURRENT")).unwrap();
    let mark = |data: &Path| {
        let mark = fs::File::options().write(true).open(data.join("store/mark")).unwrap();
        mark.set_len(7).unwrap();
    };
    let damages: [Damage<'_>; 3] =
        [("a bit of the log", &log), ("the file CURRENT", &current), ("the end of the mark", &mark)];
    for (round, (what, damage)) in damages.into_iter().enumerate() {
        let kept = format!("kept-{round}");
        machines.apply("n1", &kept, &config_map(&kept));
        machines.until("n3", &format!("get configmap {kept} --stale"), |_| true);
        let before = id(&machines, "n1", "n3");
        machines.kill("n3");
        damage(&machines.data("n3"));
        machines.start("n3", None);
        let log = until(&format!("n3 to say that {what} is damaged"), PATIENCE, || {
            let log = machines.logged("n3");
            let told = log.matches("the damaged store was set aside").count();
            so(told == round + 1, log.clone()).map(|()| log)
        });
        assert!(log.contains("this node is fenced"), "{what}: {log}");
        // Nothing that was promised under the old id is expected of the new one.
        machines.until("n1", "status -o json", |status| !status.contains(&before));
        machines.vote("n1", 3);
        for round in 0..=round {
            machines.until("n3", &format!("get configmap kept-{round}"), |_| true);
        }
    }
}

#[test]
fn a_node_on_an_older_copy_of_its_directory_is_told_so_by_the_others_and_filled_anew() {
    let mut machines = Machines::new();
    machines.found();
    let before = id(&machines, "n1", "n3");
    let (data, older) = (machines.data("n3"), machines.data("n3-older"));
    let kept = ["kept-0", "kept-1", "kept-2"];
    for name in kept {
        machines.apply("n1", name, &config_map(name));
        machines.until("n3", &format!("get configmap {name} --stale"), |_| true);
        machines.stop("n3");
        if !older.exists() {
            assert!(Command::new("cp").arg("-a").args([&data, &older]).status().unwrap().success());
        }
        if name != kept[2] {
            machines.start("n3", None);
        }
    }
    fs::remove_dir_all(&data).unwrap();
    fs::rename(&older, &data).unwrap();
    machines.start("n3", None);
    let log = until("n3 to be told that its directory is an older copy", PATIENCE, || {
        let log = machines.logged("n3");
        so(log.contains("the damaged store was set aside"), log.clone()).map(|()| log)
    });
    assert!(log.contains("its data is an older copy"), "{log}");
    machines.until("n1", "status -o json", |status| !status.contains(&before));
    machines.vote("n1", 3);
    for name in kept {
        machines.until("n3", &format!("get configmap {name}"), |_| true);
    }
}

/// Founds a cluster, and copies the directory of n3 while that is off.
fn copied(machines: &mut Machines) {
    machines.found();
    machines.vote("n3", 3);
    machines.stop("n3");
    let (data, copy) = (machines.data("n3"), machines.data("n3-copy"));
    assert!(Command::new("cp").arg("-a").args([&data, &copy]).status().unwrap().success());
}

/// Waits until a daemon says on its local socket why it takes no part.
fn stands_aside(machines: &Machines, name: &str, because: &str) {
    until(&format!("{name} to say that it was copied"), PATIENCE, || {
        let said = machines.ask(name, "get configmap kept --request-timeout 5s");
        so(said.err.contains(because), format!("{said}\n{}", machines.logged(name)))?;
        assert!(said.err.contains("join TOKEN --fresh"), "{said}");
        Ok(())
    });
    assert_eq!(machines.logged(name).matches("takes no part any more").count(), 1);
}

#[test]
fn a_copy_of_a_node_does_not_start_while_the_original_runs_where_it_was() {
    let mut machines = Machines::new();
    copied(&mut machines);
    machines.start("n3", None);
    machines.apply("n3", "kept", &config_map("kept"));
    machines.start("n3-copy", None);
    stands_aside(&machines, "n3-copy", &format!("runs at {}", machines.address("n3")));
    machines.until("n3", "get configmap kept", |_| true);
    assert!(!machines.logged("n3").contains("takes no part any more"), "{}", machines.logged("n3"));
    machines.stop("n3-copy");
}

#[test]
fn of_two_daemons_with_one_identity_the_earlier_says_so_and_stands_aside() {
    let mut machines = Machines::new();
    copied(&mut machines);
    // The copy does not know where to look for the original.
    machines.relocate("n3");
    machines.start("n3", None);
    machines.apply("n3", "kept", &config_map("kept"));
    machines.start("n3-copy", None);
    stands_aside(&machines, "n3", "was started later");
    // The copy may have less than was promised: then it is filled anew, under another id.
    machines.until("n3-copy", "get configmap kept", |_| true);
    machines.vote("n1", 3);
    machines.stop("n3");
}

#[test]
fn the_only_node_of_a_cluster_whose_data_is_damaged_says_what_helps() {
    let mut machines = Machines::new();
    machines.start("n1", None);
    machines.apply("n1", "kept", &config_map("kept"));
    machines.kill("n1");
    flip(&log(&machines.data("n1")));
    machines.start("n1", None);
    until("n1 to say that it is alone", PATIENCE, || {
        let said = machines.ask("n1", "get configmap kept --request-timeout 5s");
        so(said.err.contains("this node is fenced"), format!("{said}\n{}", machines.logged("n1")))?;
        assert!(said.err.contains("restore a backup"), "{said}");
        Ok(())
    });
    let log = machines.logged("n1");
    assert!(log.contains("the only one of its cluster") && !log.contains("no member answered"), "{log}");
}
