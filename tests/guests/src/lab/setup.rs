//! What all labs of a command share: the image, and a hypervisor that works on this machine.

use std::time::Duration;

use ostrakon_harness::failure::{Result, ensure};
use ostrakon_harness::processes::is_installed;
use ostrakon_harness::scratch;

use super::{Hypervisor, Image, Lab, Machine, Node, Scratch, source};

/// A hypervisor that needs longer to reach `init` is no better than software emulation.
const PROBE_LIMIT: Duration = Duration::from_secs(30);

#[derive(Clone)]
pub(crate) struct Setup {
    pub(super) image: Image,
    pub(crate) hypervisor: Hypervisor,
    /// Whether to print the output of the guests' shells.
    pub(super) verbose: bool,
}

impl Setup {
    /// Takes the `forced` hypervisor, or the first of `preferred` that boots, or software emulation.
    pub(crate) fn choose(
        image: Image,
        forced: Option<Hypervisor>,
        preferred: &[Hypervisor],
        verbose: bool,
    ) -> Result<Self> {
        let hypervisor = forced
            .or_else(|| {
                preferred
                    .iter()
                    .copied()
                    .find(|&hypervisor| boots(&image, hypervisor))
            })
            .unwrap_or(Hypervisor::Tcg);
        if hypervisor != Hypervisor::Uml {
            require(&[("qemu-system-x86_64", "qemu-system-x86")])?;
        }
        println!("the guests run on {hypervisor}");
        Ok(Self {
            image,
            hypervisor,
            verbose,
        })
    }
}

/// Only a boot tells: User-Mode Linux 6.1 panics on some processors, and `/dev/kvm` can exist but not work.
fn boots(image: &Image, hypervisor: Hypervisor) -> bool {
    let result = probe(image.clone(), hypervisor);
    if let Err(failure) = &result {
        println!("{hypervisor} does not boot here: {failure}");
    }
    result.is_ok()
}

fn probe(mut image: Image, hypervisor: Hypervisor) -> Result<()> {
    image.files = vec![(source("lab/probe"), "/probe".to_owned())];
    let setup = Setup {
        image,
        hypervisor,
        verbose: false,
    };
    let mut machine = Machine::new(Node::A)?;
    machine.kernel_arguments = "init=/probe".to_owned();
    let name = format!("probe-{hypervisor:?}").to_lowercase();
    let scratch = Scratch::create(&scratch::dir(), "ostrakon-guests")?;
    let mut lab = Lab::power_on(&setup, &name, scratch, [machine], ())?;
    let is_ready = lab.guests[0].wait_at_most(PROBE_LIMIT, "READY").is_ok();
    ensure(is_ready, || format!("see {}", lab.logs.display()))
}

/// Fails if the lab cannot run here, or if one of a command's own programs is missing.
pub(crate) fn check_requirements(programs: &[(&str, &str)]) -> Result<()> {
    ensure(rustix::process::geteuid().is_root(), || {
        "the guests need a Debian image and namespaces: run this as root".to_owned()
    })?;
    require(&[("mmdebstrap", "mmdebstrap"), ("debugfs", "e2fsprogs")])?;
    require(programs)
}

fn require(programs: &[(&str, &str)]) -> Result<()> {
    for (program, package) in programs {
        ensure(is_installed(program), || {
            format!("{program} is not in PATH: apt-get install {package}")
        })?;
    }
    Ok(())
}
