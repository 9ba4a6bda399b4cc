//! `cargo xtask demo`: shows a cluster of real processes on one image file.

use std::ffi::OsString;
use std::process::ExitCode;

use lexopt::Arg;
use ostrakon_harness::cluster::Cluster;
use ostrakon_harness::failure::Result;

use super::story::{Fault, Machine, Story};
use crate::cargo::{ostrakon_binary, target_folder};

const HELP: &str = "\
cargo xtask demo [--keep] [--verbose]

Builds the ostrakon binary and formats an image file below the target folder. Three voters and two
plain clients mount it, each as its own process. They elect a server. It is killed, and later its
successor is frozen. Then one voter leaves, and after it all the others. `ostrakon status` and
`ostrakon dump` verify each step on the device. After the build this takes less than half a minute.
The exit code is 0 only if every step held.

  --keep     keep the folder with the image and the stderr of each mount
  --verbose  print every event of every mount at the end
";

/// Half the default, so that the audience does not wait long until a frozen leader is noticed.
const TIMES: [&str; 2] = ["--silence-ms", "2000"];

pub(crate) fn run(arguments: Vec<OsString>) -> Result<ExitCode> {
    let (mut keep, mut verbose) = (false, false);
    let mut parser = lexopt::Parser::from_args(arguments);
    while let Some(argument) = parser.next()? {
        match argument {
            Arg::Long("help") | Arg::Short('h') => {
                print!("{HELP}");
                return Ok(ExitCode::SUCCESS);
            }
            Arg::Long("keep") => keep = true,
            Arg::Long("verbose") => verbose = true,
            other => return Err(other.unexpected().into()),
        }
    }
    let cluster = Cluster::format(&ostrakon_binary(false)?, &target_folder(), "demo", 2)?;
    let mut story = Story::new(cluster, &TIMES, None);
    if keep {
        println!("Everything is kept in {}", story.cluster.keep_folder().display());
    }
    let outcome = play(&mut story);
    if verbose {
        println!("\nEvery event:\n{}", story.cluster.tail(usize::MAX));
    }
    story.end(outcome).map(|()| ExitCode::SUCCESS)
}

fn play(story: &mut Story) -> Result<()> {
    for (name, votes) in [
        ("anna", true),
        ("bert", true),
        ("cleo", true),
        ("xaver", false),
        ("yves", false),
    ] {
        story.add(name, Machine::Linux, votes)?;
    }
    story.elect(
        "First election: three voters on a fresh volume, two votes elect",
        0..3,
    )?;
    story.elect("Two plain clients mount: they only need a server", 3..5)?;
    let killed = story.fail_over(Fault::Kill, true)?;
    story.comes_back(&killed)?;
    let frozen = story.fail_over(Fault::Freeze, true)?;
    story.thaw(&frozen)?;
    story.comes_back(&frozen)?;
    story.one_leaves()?;
    story.all_leave()
}
