//! DRBD loses a flush that its disk completes during a freeze. The model has no such fault.

use super::{Machines as _, guests::Guests, run_table};

const PRIMARY: usize = 0;

const SERVE: &str = "\
a b: create 32, bind-data, bind-metadata, attach, connect t0
a b: is Connected Secondary Inconsistent/Inconsistent
a: skip-sync, is Connected Secondary UpToDate/UpToDate, promote, format, mount, write 1, acknowledged 1";

/// Runs `table` while the primary's disk holds a flush, and then lets the disk complete it.
fn flush_during(guests: &mut Guests, table: &str) {
    guests.shell(PRIMARY, "/bin/sync && rm -f /run/acknowledged0").unwrap();
    guests.shell(PRIMARY, "dmsetup suspend --noudevsync --nolockfs quorate0").unwrap();
    // Syncing a clean file sends a flush without data.
    guests.shell(PRIMARY, "(/bin/sync --data /volume/1 && touch /run/acknowledged0) >/dev/null 2>&1 &").unwrap();
    guests.shell(PRIMARY, "until grep -q ' ap:1 ' /proc/drbd; do sleep 0.1; done").unwrap();
    run_table(guests, table);
    guests.shell(PRIMARY, "dmsetup resume --noudevsync --nolockfs quorate0").unwrap();
    guests.shell(PRIMARY, "until grep -q ' lo:0 ' /proc/drbd; do sleep 0.1; done").unwrap();
}

#[test]
#[ignore = "boots guests; run by make test-long"]
fn only_a_freeze_loses_a_flush() {
    let mut guests = Guests::boot("flush");
    run_table(&mut guests, SERVE);

    flush_during(&mut guests, "b: down\na: is Connecting Primary UpToDate/Outdated");
    run_table(&mut guests, "a: acknowledged 0");
    run_table(&mut guests, "b: bind-data, bind-metadata, attach, connect t0 discard");
    run_table(&mut guests, "a: is Connected Primary UpToDate/UpToDate");

    run_table(&mut guests, "b: detach\na: is Connected Primary UpToDate/Diskless");
    flush_during(&mut guests, "a: dismiss, is StandAlone Primary UpToDate/Outdated");
    run_table(&mut guests, "a: acknowledged 0\nb: disconnect, attach, connect t0 discard");
    run_table(&mut guests, "a: connect t0, is Connected Primary UpToDate/UpToDate");

    flush_during(&mut guests, "b: disconnect\na: is Connecting Primary UpToDate/Unknown frozen");
    run_table(&mut guests, "a: verdict 4, is Connecting Primary UpToDate/Outdated, write 2, acknowledged 2");
    run_table(&mut guests, "a: unacknowledged 0");

    // The next handshake waits for that flush, and all other I/O for the handshake.
    run_table(&mut guests, "b: connect t0 discard, is SyncTarget Secondary Outdated/UpToDate");
    assert!(guests.status(PRIMARY).is_link_changing);
}
