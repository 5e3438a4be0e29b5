//! The result tables: all values with the native runtime's ratios, and the targets (pure).

use quorate_bench::measure::report::{Pairs, format_value};

use crate::{
    plan::Subject,
    results::{Results, TARGETS, Target},
};

/// The subjects with which the native runtime is compared.
const REFERENCES: [Subject; 3] = [Subject::Docker, Subject::Swarm, Subject::Crun];

/// Renders the medians of all rounds.
pub(crate) fn render(results: &Results) -> String {
    let mut headings = Subject::ALL.map(|subject| subject.name().to_owned()).to_vec();
    headings.extend(REFERENCES.map(|reference| format!("÷ {}", reference.name())));
    let mut lines = vec![row("", &headings)];
    for metric in results.metrics() {
        let values = Subject::ALL.map(|subject| format_value(Pairs::median(results.values(metric, subject))));
        let ratios = REFERENCES.map(|other| format_ratio(results.ratios(metric, Subject::Native, other)));
        lines.push(row(metric.label(), &[values.as_slice(), ratios.as_slice()].concat()));
    }
    lines.push(String::new());
    lines.extend(TARGETS.iter().filter_map(|target| target_row(target, results)));
    lines.join("\n")
}

fn row(label: &str, cells: &[String]) -> String {
    let cells: Vec<String> = cells.iter().map(|cell| format!("{cell:>10}")).collect();
    format!("{label:<40}{}", cells.concat())
}

fn format_ratio(ratios: Vec<f64>) -> String {
    if ratios.is_empty() { "–".to_owned() } else { format!("{:.2}×", Pairs::median(ratios)) }
}

/// Returns `None` if the run did not measure what the target needs.
fn target_row(target: &Target, results: &Results) -> Option<String> {
    let Target { metric, subject, limit, reference } = *target;
    let values = match reference {
        Some(reference) => results.ratios(metric, subject, reference),
        None => results.values(metric, subject),
    };
    let lowest = values.iter().copied().reduce(f64::min)?;
    let highest = values.iter().copied().reduce(f64::max)?;
    let median = Pairs::median(values);

    let unit = reference.map(|reference| format!("× {}", reference.name())).unwrap_or_default();
    let measured = format!("{}{unit} ({}–{})", format_value(median), format_value(lowest), format_value(highest));
    let goal = format!("≤ {limit}{unit}");
    let verdict = if median <= limit { "met" } else { "NOT MET" };
    Some(format!("{:<40}{:<8}{measured:<28}{goal:<16}{verdict}", metric.label(), subject.name()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Metric;

    #[test]
    fn ratios_pair_the_rounds_and_unmeasured_targets_are_omitted() {
        let mut results = Results::default();
        for (round, native, docker) in [(0, 10.0, 100.0), (1, 20.0, 10.0), (2, 30.0, 120.0)] {
            results.record(Subject::Native, round, Metric::CpuPerStart.sample(native));
            results.record(Subject::Docker, round, Metric::CpuPerStart.sample(docker));
        }
        results.record(Subject::Native, 0, Metric::ManyStarts.sample(2.0));
        results.record(Subject::Native, 0, Metric::IdleMemory.sample(41.0));

        let table = render(&results);
        let lines: Vec<_> = table.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        let expected = [
            "native docker swarm crun ÷ docker ÷ swarm ÷ crun",
            "CPU per pod start, ms 20.0 100 – – 0.25× – –",
            "request → all replicas run, s 2.00 – – – – – –",
            "memory of an idle host, MiB 41.0 – – – – – –",
            "",
            "CPU per pod start, ms native 0.25× docker (0.10–2.00) ≤ 0.3× docker met",
            "memory of an idle host, MiB native 41.0 (41.0–41.0) ≤ 40 NOT MET",
        ];
        assert_eq!(lines, expected);
    }
}
