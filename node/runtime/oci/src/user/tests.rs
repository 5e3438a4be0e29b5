use std::{fs, os::unix::fs::symlink, path::Path};

use super::*;

fn resolve(user: &str, memberships: Memberships) -> Result<User, UserError> {
    let accounts = Accounts {
        passwd: "# comment\nroot:x:0:0::/root:\n1000:x:0:0:::\nweb:x:100:101::/srv:\nshort\nwrap:x:4294967295:1:::"
            .to_owned(),
        group: "wheel:x:10:root\nstaff:x:50:db,web\nother:x:60:webmaster\n".to_owned(),
    };
    accounts.resolve(&UserRequest { user, groups: &[], memberships })
}

fn read(root: &Path) -> Result<Accounts, UserError> {
    Accounts::read(File::open(root).unwrap())
}

#[test]
fn users_resolve_by_name_and_number() {
    for (request, memberships, expected) in [
        ("", Memberships::default(), "0:0 {0, 10}"),
        ("web", Memberships::default(), "100:101 {50, 101}"),
        ("100", Memberships::default(), "100:101 {50, 101}"),
        ("web", Memberships::Never, "100:101 {101}"),
        ("web:wheel", Memberships::Always, "100:10 {10, 50}"),
        ("web:wheel", Memberships::default(), "100:10 {10}"),
        (":7", Memberships::default(), "0:7 {7}"),
        ("1000", Memberships::default(), "1000:0 {0}"),
    ] {
        let user = resolve(request, memberships).unwrap();
        assert_eq!(format!("{}:{} {:?}", user.uid, user.gid, user.groups), expected, "{request}");
    }
}

#[test]
fn unknown_and_malformed_users_do_not_become_root() {
    assert!(matches!(resolve("nobody", Memberships::default()), Err(UserError::UnknownUser(_))));
    assert!(matches!(resolve("web:nogroup", Memberships::default()), Err(UserError::UnknownGroup(_))));
    for request in ["short", "wrap", "-1", "2147483648", "4294967296", "web:4294967295"] {
        assert!(matches!(resolve(request, Memberships::default()), Err(UserError::InvalidId(_))), "{request}");
    }
}

#[test]
fn links_resolve_inside_the_root() {
    let outer = tempfile::tempdir().unwrap();
    let root = outer.path().join("root");
    fs::create_dir_all(root.join("etc")).unwrap();
    fs::write(outer.path().join("file"), "outside").unwrap();
    fs::write(root.join("file"), "inside").unwrap();
    symlink("../../file", root.join("etc/passwd")).unwrap();
    symlink(outer.path().join("file"), root.join("etc/group")).unwrap();
    assert_eq!(read(&root).unwrap(), Accounts { passwd: "inside".to_owned(), group: String::new() });
}

#[test]
fn pipes_loops_and_large_files_are_refused() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("etc")).unwrap();
    let passwd = root.path().join("etc/passwd");
    rustix::fs::mknodat(rustix::fs::CWD, &passwd, FileType::Fifo, Mode::RUSR, 0).unwrap();
    assert!(matches!(read(root.path()), Err(UserError::NotRegular("/etc/passwd"))));
    fs::remove_file(&passwd).unwrap();
    symlink("passwd", &passwd).unwrap();
    assert!(matches!(read(root.path()), Err(UserError::Read { .. })));
    fs::remove_file(&passwd).unwrap();
    File::create(&passwd).unwrap().set_len(1 << 32).unwrap();
    assert_eq!(read(root.path()).unwrap_err().to_string(), "the image's /etc/passwd exceeds 4194304 bytes");
}
