//! The parts of the manual that are generated from the definitions of the command line.
//!
//! With `OSTRAKON_BLESS=1`, each test rewrites its part.

mod exit_codes;
mod keys;

use std::fs;

use ostrakon_harness::cargo::workspace;
use ostrakon_harness::failure::{During, Result, ensure};

const BLESS: &str = "OSTRAKON_BLESS=1 cargo test --workspace --test promises reference";

#[test]
fn configuration_keys_are_up_to_date() -> Result<()> {
    check("docs/configuration-keys.md", &(notice() + &keys::page()))
}

#[test]
fn exit_codes_are_up_to_date() -> Result<()> {
    const PAGE: &str = "docs/status.md";
    let text = fs::read_to_string(workspace().join(PAGE)).during(PAGE)?;

    // The table is the paragraph after the notice.
    let notice = notice();
    let (before, rest) = text.split_once(&notice).expect("the page has the notice");
    let (_, after) = rest.split_once("\n\n").expect("text follows the table");
    check(PAGE, &format!("{before}{notice}{}\n{after}", exit_codes::table()))
}

#[test]
fn a_stale_page_fails_with_the_command_that_rewrites_it() {
    let message = compare("page", "old", "new").unwrap_err().to_string();
    assert!(message.contains(BLESS), "{message}");
}

fn notice() -> String {
    format!("<!-- Generated from the sources by: {BLESS} -->\n\n")
}

fn check(page: &str, generated: &str) -> Result<()> {
    let path = workspace().join(page);
    if std::env::var_os("OSTRAKON_BLESS").is_some() {
        fs::write(&path, generated).during(page)?;
    }

    compare(page, &fs::read_to_string(&path).during(page)?, generated)
}

fn compare(page: &str, found: &str, generated: &str) -> Result<()> {
    ensure(found == generated, || {
        format!("{page} differs from what the sources give. To rewrite it, run {BLESS}")
    })
}

/// Help text as one line of Markdown. Options, paths and variables become code, and pages become links.
fn markdown(help: &str) -> String {
    let help = help
        .replace("--fence lease", "`--fence lease`")
        .replace("--fence scsi", "`--fence scsi`");

    let mut words = Vec::new();
    let mut is_in_code = false;
    for word in help.split_whitespace() {
        if is_in_code || word.contains('`') {
            words.push(word.to_owned());
        } else {
            let bare = word
                .trim_start_matches('(')
                .trim_end_matches(['.', ',', ';', ':', ')']);
            words.push(word.replacen(bare, &marked_up(bare), 1));
        }
        is_in_code ^= word.matches('`').count() % 2 == 1;
    }
    words.join(" ")
}

fn marked_up(word: &str) -> String {
    if let Some(page) = word.strip_prefix("docs/") {
        format!("[{page}]({page})")
    } else if word.starts_with(['-', '/']) || word.contains(['_', '=', '*', ':']) {
        format!("`{word}`")
    } else {
        word.to_owned()
    }
}
