//! Retention over whole series of backups: repeated runs, the calendar, and clocks that jump.

use std::collections::BTreeMap;

use super::*;

const DAY: i64 = 24 * HOUR;
const DECADE: i64 = 3650 * DAY;

/// Writes backups at these offsets from [`NOW`], and applies retention after each. Returns those that remain.
fn survivors(schedule: Schedule, offsets: &[i64]) -> Vec<i64> {
    let ids: Vec<String> = (0..offsets.len()).map(|index| index.to_string()).collect();
    let mut series: Vec<DatedBackup<'_>> = Vec::new();
    for ((id, offset), sequence) in ids.iter().zip(offsets).zip(1_u64..) {
        let time = NOW + offset;
        series.push(DatedBackup { id: id.as_str(), time, sequence: Some(sequence) });
        let expired = beyond_keep(&series, schedule, Some(id.as_str()), time);
        series.retain(|backup| !expired.contains(&backup.id));
    }
    series.iter().map(|backup| backup.time - NOW).collect()
}

#[test]
fn repeated_runs_in_one_period_displace_no_earlier_period() {
    let mut offsets = vec![-2 * HOUR, -HOUR];
    offsets.extend(0..=10_i64);
    assert_eq!(survivors(Schedule::new(3600, 3), &offsets), [-2 * HOUR, -HOUR, 0, 8, 9, 10]);
}

#[test]
fn first_backup_of_each_day_week_and_month_is_kept() {
    // The series ends on Friday, 15 January, and starts on 7 November.
    let offsets: Vec<i64> = (-69..=0).map(|day| day * DAY).collect();
    let days = |schedule| survivors(schedule, &offsets).iter().map(|offset| offset / DAY).collect::<Vec<_>>();
    let last = Schedule::new(86_400, 1);
    assert_eq!(days(Schedule { keep_daily: 3, ..last }), [-2, -1, 0]);
    assert_eq!(days(Schedule { keep_weekly: 2, ..last }), [-11, -4, 0]);
    assert_eq!(days(Schedule { keep_monthly: 3, ..last }), [-69, -45, -14, 0]);
    assert_eq!(days(Schedule { keep_daily: 2, keep_weekly: 1, keep_monthly: 2, ..last }), [-45, -14, -4, -1, 0]);
}

#[test]
fn clock_jump_counts_as_one_period_and_does_not_stay_the_newest() {
    let schedule = Schedule::new(3600, 3);
    for jump in [DECADE, -DECADE] {
        assert_eq!(survivors(schedule, &[0, HOUR, 2 * HOUR, jump]), [HOUR, 2 * HOUR, jump]);
        assert_eq!(survivors(schedule, &[0, jump, HOUR, 2 * HOUR, 3 * HOUR]), [HOUR, 2 * HOUR, 3 * HOUR]);
    }
}

fn any_schedule() -> impl Strategy<Value = Schedule> {
    let counts = (1..4_u32, 0..4_u32, 0..3_u32, 0..3_u32);
    (60..200_000_u64, counts).prop_map(|(every_seconds, (keep, keep_daily, keep_weekly, keep_monthly))| Schedule {
        keep_daily,
        keep_weekly,
        keep_monthly,
        ..Schedule::new(every_seconds, keep)
    })
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn first_backups_of_the_last_periods_survive_any_number_of_runs(
        schedule in any_schedule(),
        gaps in prop::collection::vec(prop_oneof![1..60_i64, 1..3 * DAY], 1..60),
    ) {
        let mut offsets: Vec<i64> = Vec::new();
        for gap in gaps {
            let previous = offsets.last().copied().unwrap_or(0);
            offsets.push(previous + gap);
        }
        let kept = survivors(schedule, &offsets);
        for (length, count) in [(schedule.every_seconds.cast_signed(), schedule.keep), (DAY, schedule.keep_daily)] {
            let mut first: BTreeMap<i64, i64> = BTreeMap::new();
            for offset in &offsets {
                first.entry((NOW + offset) / length).or_insert(*offset);
            }
            for offset in first.values().rev().take(count as usize) {
                prop_assert!(kept.contains(offset), "{} is not in {:?}", offset, kept);
            }
        }
    }

    #[test]
    fn newest_backups_survive_any_clock_and_the_rest_is_bounded(
        schedule in any_schedule(),
        offsets in prop::collection::vec(prop_oneof![-DAY..DAY, -DECADE..DECADE], 1..60),
    ) {
        let kept = survivors(schedule, &offsets);
        let newest = &offsets[offsets.len().saturating_sub(schedule.keep as usize)..];
        prop_assert!(kept.ends_with(newest), "{:?} does not end with {:?}", kept, newest);
        let limit = 2 * schedule.keep + schedule.keep_daily + schedule.keep_weekly + schedule.keep_monthly;
        prop_assert!(kept.len() <= limit as usize);
    }
}
