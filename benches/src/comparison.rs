//! Measures Trousseau and other S3 servers in turns, and reports them side by side.

use crate::error::Error;
use crate::load::{self, Case, Measurements, Server};
use crate::options::Options;
use crate::other_servers::OtherServer;
use crate::report::{
    by_process, cell, conditions, idle_cpu_us_per_s, median, mib, processes, quantile_us, totals,
};

/// Returns three Markdown tables: CPU time, speed, and resources without a load.
pub(crate) fn run(options: &Options, own: Server, others: &[OtherServer]) -> Result<String, Error> {
    let (mut names, mut servers) = (vec!["Trousseau"], vec![own]);
    names.extend(others.iter().map(|other| other.name));
    servers.extend(others.iter().map(OtherServer::server));
    let measured = load::run(options, &servers)?;
    let mut out = format!(
        "{} The servers take turns at each operation.\n\n{}\n{}\n{}",
        conditions(options),
        cpu_table(&names, &measured),
        speed_table(&names, &measured),
        footprint_table(&names, &measured)
    );
    if let Some(own) = measured.first().filter(|_| options.by_process) {
        by_process(&mut out, options, own);
    }
    Ok(out)
}

fn cpu_table(names: &[&str], measured: &[Measurements]) -> String {
    let ratio_title = match names.len() {
        2 => "ratio",
        _ => "ratio to the best other",
    };
    let mut out = header("CPU µs", &[names, &[ratio_title]].concat());
    for (name, cases) in operations(measured) {
        let costs: Vec<_> = cases.iter().map(|case| median(&case.cpu_us)).collect();
        let ratio = ratio(&costs);
        out += &row(name, costs.into_iter().chain([ratio]).map(cell));
    }
    out
}

/// The lowest of the other costs, divided by the first one.
fn ratio(costs: &[Option<f64>]) -> Option<f64> {
    let (own, others) = costs.split_first()?;
    Some(others.iter().flatten().copied().reduce(f64::min)? / (*own)?)
}

fn speed_table(names: &[&str], measured: &[Measurements]) -> String {
    let mut out = header("per second (p50 / p99 ms)", names);
    for (name, cases) in operations(measured) {
        let cells = cases.into_iter().map(|case| {
            let ms = |thousandths| quantile_us(&case.latency_ns, thousandths).map(|us| us / 1e3);
            let [rate, p50, p99] = [median(&case.rate), ms(500), ms(990)].map(cell);
            format!("{rate} ({p50} / {p99})")
        });
        out += &row(name, cells);
    }
    out
}

fn footprint_table(names: &[&str], measured: &[Measurements]) -> String {
    let pss = |server| processes(server).map(|list| cell(Some(mib(totals(&list).1))));
    let (idle, after): (Vec<_>, Vec<_>) = measured.iter().map(pss).map(<(_, _)>::from).unzip();
    let cpu = measured.iter().map(idle_cpu_us_per_s);
    [
        header("without a load", names),
        row("CPU, ms per s", cpu.map(|us| cell(us.map(|us| us / 1e3)))),
        row("memory at the start (PSS), MiB", idle),
        row("memory afterwards, MiB", after),
    ]
    .concat()
}

/// The name of each operation, and its case for each server.
fn operations(measured: &[Measurements]) -> impl Iterator<Item = (&str, Vec<&Case>)> {
    let own = measured.first().into_iter().flat_map(|own| &own.cases);
    own.enumerate().map(move |(index, case)| {
        let cases = measured.iter().filter_map(|server| server.cases.get(index));
        (case.name.as_str(), cases.collect())
    })
}

fn header(title: &str, columns: &[&str]) -> String {
    let alignment = "---:|".repeat(columns.len());
    format!("| {title} | {} |\n|---|{alignment}\n", columns.join(" | "))
}

fn row(title: &str, cells: impl IntoIterator<Item = String>) -> String {
    let cells: Vec<String> = cells.into_iter().collect();
    format!("| {title} | {} |\n", cells.join(" | "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ratio_is_to_the_cheapest_other_server() {
        let measured = [100.0, 900.0, 250.0].map(|cpu_us| Measurements {
            cases: vec![Case {
                name: "head".into(),
                cpu_us: vec![cpu_us],
                ..Case::default()
            }],
            nodes: Vec::new(),
        });
        assert_eq!(
            cpu_table(&["A", "B", "C"], &measured),
            "| CPU µs | A | B | C | ratio to the best other |\n\
             |---|---:|---:|---:|---:|\n\
             | head | 100 | 900 | 250 | 2.5 |\n"
        );
    }
}
