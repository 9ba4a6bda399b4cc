use std::fs;

use ostrakon_harness::cluster::log::Mark;
use ostrakon_harness::failure::Result;
use ostrakon_harness::mirrored::Device;
use ostrakon_harness::wait::until;
use ostrakon_linux::disk::Access;
use ostrakon_linux::offline::Volume;

use super::{expect_output, has_town, paired};

const REKEY: &str = "rekey WITNESS --copy COPY --voters-are-stopped";

#[test]
fn interrupted_rekey_still_reaches_all_devices() -> Result<()> {
    let (mut hosts, last) = paired()?;
    let first = 1 - last;
    let witness = hosts.path(last, Device::Witness);
    let replica = hosts.path(last, Device::Copy);
    let devices = [&witness, &replica, &hosts.path(first, Device::Copy)];
    let keys = || {
        devices.map(|path| {
            Volume::open(path, Access::Read)
                .ok()
                .map(|volume| volume.state().key)
        })
    };
    let [old, ..] = keys();
    hosts.stop(first)?;
    hosts.run(last, "kv put WITNESS town Delphi")?;
    expect_output(&hosts, first, 3, REKEY, "is still running")?;
    hosts.stop(last)?;
    expect_output(&hosts, first, 3, REKEY, "Run this command on the other host")?;
    expect_output(
        &hosts,
        last,
        3,
        &REKEY.replace("WITNESS", "COPY"),
        "not the witness",
    )?;
    assert_eq!(keys(), [old; 3]);

    hosts.run(last, REKEY)?;
    let [second, own, _] = keys();
    let interrupted = fs::read(&replica).unwrap();
    assert!(second != old && own == second);
    hosts.run(last, REKEY)?;
    fs::write(&replica, interrupted).unwrap();
    let [third, ..] = keys();
    assert!(third.is_some() && third != second);

    // This host starts with the old key, because the witness is late.
    let hidden = witness.with_extension("hidden");
    fs::rename(&witness, &hidden).unwrap();
    hosts.start(first)?;
    hosts.wait_for(first, Mark::START, "impaired", |event| event["part"] == "witness")?;
    fs::rename(&hidden, &witness).unwrap();
    hosts.start(last)?;
    hosts.wait_until_in_sync()?;
    until("the new key on all devices", || keys() == [third; 3]);
    has_town(&hosts, first, "Delphi")
}
