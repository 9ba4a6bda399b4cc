//! The guests' settings and commands, taken from the manual's text.

use ostrakon_harness::cargo::workspace;
use ostrakon_harness::failure::{During, Failure, Result, ensure};

/// A tutorial that ends with `ostrakon-etcd@etcd` running on both hosts.
pub(super) struct Tutorial {
    /// The example path of the witness or shared disk.
    pub(super) device: &'static str,
    /// The commands for one host.
    pub(super) create: String,
    /// The commands for each host, with the address and seat of the first.
    pub(super) start: String,
}

pub(super) struct Manual {
    /// The command that creates the exported directory.
    pub(super) create_share: String,
    pub(super) exports: String,
    pub(super) fstab: String,
    /// Lines for a target in tgt's configuration.
    pub(super) target: String,
    /// The commands for each iSCSI initiator.
    pub(super) initiator: String,
    pub(super) replicated: Tutorial,
    pub(super) shared_disk: Tutorial,
    pub(super) service: Service,
}

/// The setup with persistent reservations.
pub(super) struct Service {
    /// The udev rule that reservations on tgt need.
    pub(super) udev_rule: String,
    /// The command that prepares each host.
    pub(super) prepare: String,
    pub(super) format: String,
    pub(super) configuration: String,
    pub(super) host_configuration: String,
    pub(super) start: String,
}

impl Manual {
    pub(super) fn read() -> Result<Self> {
        let replication = Page::read("docs/two-copies.md")?;
        let storage = Page::read("docs/storage.md")?;
        let etcd = Page::read("docs/etcd.md")?;
        let tutorial = Page::read("docs/two-hosts.md")?;
        let services = Page::read("docs/services.md")?;
        let reservations = Page::read("docs/reservations.md")?;

        // The page requires this variant for tgt.
        let fence = replace(&reservations.block("fence = [")?, "scsi", "scsi:volatile")?;
        let power_fence = "fence = [\"agent:fence_ipmilan\"]\nfence-map = \"/etc/ostrakon/fences\"";
        Ok(Self {
            create_share: replication.span("install -d")?,
            exports: replication.line("/srv/nas 10.0.0.")?,
            fstab: replication.line(" /mnt/nas nfs")?,
            target: storage.cell("tgt")?.replace('`', "").replace(", ", "\n"),
            initiator: storage.block("iscsid.conf")?,
            replicated: replication.tutorial("mirror create", "/mnt/nas/witness")?,
            shared_disk: etcd.tutorial("format", "/dev/disk/by-id/SHARED")?,
            service: Service {
                udev_rule: reservations.block("max_write_same_blocks")?,
                prepare: Page::read("docs/hazards.md")?.span("systemctl mask")?,
                format: tutorial.line("ostrakon format")?,
                configuration: replace(&services.block("/usr/local/bin/app")?, power_fence, &fence)?,
                host_configuration: services.span("server-addr =")?,
                start: replace(&tutorial.line("systemctl enable")?, "@pg", "@app")?,
            },
        })
    }
}

/// Fills in a placeholder or an example value, which must be there.
pub(super) fn replace(text: &str, from: &str, to: &str) -> Result<String> {
    ensure(text.contains(from), || {
        format!("expected `{from}` in this part of the manual:\n{text}")
    })?;
    Ok(text.replace(from, to))
}

struct Page {
    path: &'static str,
    text: String,
}

impl Page {
    fn read(path: &'static str) -> Result<Self> {
        let text = std::fs::read_to_string(workspace().join(path)).during(path)?;
        Ok(Self { path, text })
    }

    fn tutorial(&self, verb: &str, device: &'static str) -> Result<Tutorial> {
        Ok(Tutorial {
            device,
            create: self.block(&format!("ostrakon {verb} {device}"))?,
            start: self.block(&format!("device = \"{device}\""))?,
        })
    }

    fn blocks(&self) -> impl Iterator<Item = &str> {
        let fenced = self.text.split("```").skip(1).step_by(2);
        fenced.filter_map(|block| Some(block.split_once('\n')?.1))
    }

    fn block(&self, marker: &str) -> Result<String> {
        self.only("code block", self.blocks(), marker)
    }

    fn line(&self, marker: &str) -> Result<String> {
        self.only("line of code", self.blocks().flat_map(str::lines), marker)
    }

    fn span(&self, marker: &str) -> Result<String> {
        let prose = self.text.split("```").step_by(2);
        self.only(
            "code span",
            prose.flat_map(|text| text.split('`').skip(1).step_by(2)),
            marker,
        )
    }

    /// The table cell to the right of `label`.
    fn cell(&self, label: &str) -> Result<String> {
        let row = self.only("table row", self.text.lines(), &format!("| {label} |"))?;
        Ok(row.split('|').nth(2).unwrap_or_default().trim().to_owned())
    }

    fn only<'a>(&self, kind: &str, parts: impl Iterator<Item = &'a str>, marker: &str) -> Result<String> {
        let found: Vec<_> = parts.filter(|part| part.contains(marker)).collect();
        match found[..] {
            [part] => Ok(part.trim().to_owned()),
            _ => Err(Failure::new(format!(
                "{}: expected one {kind} with `{marker}`, found {}. Restore it, or update {}",
                self.path,
                found.len(),
                file!()
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::setups::start_script;
    use super::*;
    use crate::lab::Node;

    #[test]
    fn extracts_settings_from_the_manual() -> Result<()> {
        let manual = Manual::read()?;
        assert!(
            manual.target.lines().all(|line| line.starts_with("nop_")),
            "{}",
            manual.target
        );
        assert!(manual.service.start.ends_with("ostrakon-run@app"));
        for tutorial in [&manual.replicated, &manual.shared_disk] {
            let script = start_script(tutorial, "/dev/lun", Node::B)?;
            for expected in [
                "/dev/lun",
                "10.0.0.2:340",
                "seat = 2",
                "127.0.0.1:2379",
                "ostrakon-etcd@etcd",
            ] {
                assert!(script.contains(expected), "no {expected} in {script}");
            }
        }
        Ok(())
    }

    #[test]
    fn rejects_missing_or_ambiguous_settings() {
        let text = "Run `prose`.\n```sh\nrun one\n```\n```\nrun two\n```\n".to_owned();
        let page = Page { path: "page", text };
        assert_eq!(page.block("two").unwrap(), "run two");
        assert_eq!(page.span("o").unwrap(), "prose");
        assert!(page.block("prose").unwrap_err().to_string().contains("found 0"));
        assert!(page.block("run").unwrap_err().to_string().contains("found 2"));
        assert!(replace("seat = 3", "seat = 1", "seat = 2").is_err());
    }
}
