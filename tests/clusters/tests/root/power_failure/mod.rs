//! Cuts a site's power, and returns its hosts, switches and disks in random order. Every service must come back
//! without an operator, and no host may be powered off.

mod site;

use std::thread;
use std::time::{Duration, Instant};

use ostrakon_harness::rng::Rng;
use ostrakon_harness::{skipped, wait};

use self::site::{Disk, HOSTS, Site};

/// Everything has power again within this time.
const RETURN_MS_MAX: u64 = 90_000;

/// How long a host waits for the last leader.
const BOOT_WAIT: Duration = Duration::from_secs(120);

/// The runs mostly wait, so several share the machine.
const SITES_AT_ONCE: usize = 6;

/// Something that returns after the power failure.
#[derive(Clone, Copy, Debug)]
enum Part {
    Host(usize),
    NetworkSwitch,
    PowerSwitch,
    Disk { service: usize, disk: Disk, host: usize },
}

fn parts(services: usize) -> Vec<Part> {
    let mut parts = vec![Part::NetworkSwitch, Part::PowerSwitch];
    for host in HOSTS {
        for service in 0..services {
            parts.extend([Disk::Votes, Disk::Data].map(|disk| Part::Disk { service, disk, host }));
        }
    }
    parts
}

fn restore(site: &mut Site, services: usize, part: Part) {
    match part {
        Part::Host(host) => {
            for service in 0..services {
                site.start_unit(service, host);
            }
        }
        Part::NetworkSwitch => {
            for host in HOSTS {
                site.lan.reconnect(host).unwrap();
            }
        }
        Part::PowerSwitch => site.power_the_power_switch(),
        Part::Disk { service, disk, host } => site.attach(service, disk, host),
    }
}

fn await_verdict(site: &Site, service: usize, host: usize, verdict: &str) {
    wait::until(&format!("service {service} to be {verdict}"), || {
        thread::sleep(Duration::from_millis(500));
        assert!(!site.has_run_twice(service));
        site.status(service, host)["verdict"] == verdict
    });
}

/// A site whose power was cut while each service ran on its host in `leaders`.
fn after_power_failure(leaders: &[usize]) -> Option<Site> {
    let site = Site::new(leaders.len());
    let mut site = site
        .map_err(|why| skipped::note("a power failure", &why.to_string()))
        .ok()?;
    for part in parts(leaders.len()) {
        restore(&mut site, leaders.len(), part);
    }

    for (service, &leader) in leaders.iter().enumerate() {
        site.start_unit(service, leader);
        await_verdict(&site, service, leader, "degraded");
        site.start_unit(service, 1 - leader);
        await_verdict(&site, service, leader, "healthy");
    }
    site.cut_power();
    Some(site)
}

fn everything_returns(seed: u64) {
    let mut rng = Rng::new(seed);
    let services = 1 + (seed % 2) as usize;
    let leaders: Vec<usize> = (0..services).map(|_| rng.index(HOSTS.len())).collect();
    let mut returns: Vec<(u64, Part)> = (parts(services).into_iter())
        .chain(HOSTS.map(Part::Host))
        .map(|part| (rng.below(RETURN_MS_MAX), part))
        .collect();
    returns.sort_by_key(|&(at_ms, _)| at_ms);
    println!("OSTRAKON_SEED={seed}: the leaders are {leaders:?}, and the order is {returns:?}");

    let Some(mut site) = after_power_failure(&leaders) else {
        return;
    };
    let began = Instant::now();
    for (at_ms, part) in returns {
        thread::sleep(Duration::from_millis(at_ms).saturating_sub(began.elapsed()));
        restore(&mut site, services, part);
    }

    let restored = Instant::now();
    for service in 0..services {
        wait::until(&format!("service {service} of seed {seed}"), || {
            thread::sleep(Duration::from_millis(500));
            assert_eq!(site.cuts(), [0; 0], "seed {seed} has powered hosts off");
            let status = site.status(service, 0);
            status["works"] == true
                && status["successors"]
                    .as_array()
                    .is_some_and(|hosts| hosts.len() == 1)
        });
        assert!(!site.has_run_twice(service), "seed {seed}");
    }
    assert_eq!(site.cuts(), [0; 0], "seed {seed} has powered hosts off");
    println!(
        "seed {seed}: all serve {:?} after the last return",
        restored.elapsed()
    );
}

/// A site in which everything but the last leader, host 0, has returned. Also returns when, and the summary of
/// the wait.
fn without_last_leader() -> Option<(Site, Instant, String)> {
    let mut site = after_power_failure(&[0])?;
    let began = Instant::now();
    for part in parts(1).into_iter().chain([Part::Host(1)]) {
        restore(&mut site, 1, part);
    }

    let summary = await_wait(&site);
    Some((site, began, summary))
}

fn await_wait(site: &Site) -> String {
    wait::find("the wait in the status", || {
        let summary = site.status(0, 1)["summary"].as_str()?.to_owned();
        summary.contains("may still be booting").then_some(summary)
    })
}

fn last_leader_never_returns() {
    let Some((mut site, began, _)) = without_last_leader() else {
        return;
    };

    // A wait that began again would outlast the timeout below.
    thread::sleep((BOOT_WAIT * 2 / 3).saturating_sub(began.elapsed()));
    site.restart_units(1);
    thread::sleep((BOOT_WAIT - Duration::from_secs(1)).saturating_sub(began.elapsed()));
    let cuts = site.cuts();
    assert!(cuts.is_empty() || began.elapsed() >= BOOT_WAIT, "{cuts:?}");

    await_verdict(&site, 0, 1, "degraded");
    assert_eq!(site.cuts(), [0]);
    assert!(site.log(0, 1).contains("may still be booting"));

    let is_listed = || {
        site.status(0, 1)["advice"]
            .to_string()
            .contains("10.77.0.1:7000 has not returned")
    };
    wait::until("the fenced host in the status", is_listed);
    assert!(site.admin(0, 1, "cleanup", &[]).status.success());
    wait::until("the removal of the fenced host", || !is_listed());
}

/// Both kinds of run are one test, so that they wait at the same time.
#[test]
#[ignore = "needs root"]
fn services_return_after_a_power_failure() {
    let seeds: Vec<u64> = ostrakon_seeds::seeds(0..2).collect();
    thread::scope(|scope| {
        scope.spawn(last_leader_never_returns);
        for seeds in seeds.chunks(seeds.len().div_ceil(SITES_AT_ONCE)) {
            scope.spawn(move || {
                for &seed in seeds {
                    everything_returns(seed);
                }
            });
        }
    });
}

#[test]
#[ignore = "needs root"]
fn confirmation_ends_the_wait_for_the_last_leader() {
    let Some((site, _, summary)) = without_last_leader() else {
        return;
    };

    let words: Vec<&str> = summary.split(' ').collect();
    let option = words.iter().position(|word| word.starts_with("--confirmed"));
    let confirmation = site.admin(0, 1, "fence", &[words[option.unwrap() - 1], "--confirmed"]);
    assert!(confirmation.status.success(), "{confirmation:?}");

    await_verdict(&site, 0, 1, "degraded");
    assert_eq!(site.cuts(), [0; 0]);
}

#[test]
#[ignore = "needs root"]
fn leader_that_serves_behind_a_broken_network_ends_the_wait() {
    let Some(mut site) = after_power_failure(&[0]) else {
        return;
    };
    for part in parts(1).into_iter().chain([Part::Host(0)]) {
        restore(&mut site, 1, part);
    }
    await_verdict(&site, 0, 0, "degraded");

    site.lan.isolate(1).unwrap();
    restore(&mut site, 1, Part::Host(1));
    wait::until("the leader's answer on the disk", || {
        site.status(0, 1)["summary"].to_string().contains("is alive")
    });

    // The timeout is half of the wait.
    site.lan.rejoin(1).unwrap();
    site.lan.disconnect(0).unwrap();
    site.lan.kill(0).unwrap();
    await_verdict(&site, 0, 1, "degraded");
}
