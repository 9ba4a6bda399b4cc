//! `cargo xtask book`: builds the manual as HTML.

mod links;

use std::fs;
use std::process::Command;

use ostrakon_harness::cargo::workspace;
use ostrakon_harness::failure::{During, Failure, Result, ensure, ensure_usage};
use ostrakon_harness::processes::{is_installed, run, succeed};

use crate::tree;
use links::Repository;

pub(crate) const HELP: &str = "\
cargo xtask book [--base-url URL]

Builds docs/ with mdBook into target/book, and checks each link and anchor of the result.

  --base-url URL  where the repository's files are published. Links that leave docs/, as to an example,
                  then begin with this URL. By default they lead into this checkout
";

/// Pinned, because anchors, the search and the HTML that `links` reads differ between versions.
const MDBOOK_VERSION: &str = "0.5.4";

/// The directory with mdBook's configuration.
const CONFIGURATION: &str = "xtask/book";

/// The built book. It ignores `CARGO_TARGET_DIR`, so that relative links can reach the checkout.
const OUTPUT: &str = "target/book";

/// The way from `OUTPUT` to the top of the checkout.
const OUTPUT_TO_CHECKOUT: &str = "../../";

pub(crate) fn command(arguments: &[&str]) -> Result<()> {
    let repository = parse(arguments)?;
    let version = if is_installed("mdbook") {
        Some(run("mdbook", &["--version"])?)
    } else {
        None
    };
    check_version(version.as_deref())?;

    let output = workspace().join(OUTPUT);
    let mut mdbook = Command::new("mdbook");
    mdbook.arg("build").arg(workspace().join(CONFIGURATION));
    succeed(mdbook.arg("--dest-dir").arg(&output))?;

    // With the paths of its sources, the book's links resolve as they do in the repository.
    let book = tree::read(&output, links::DOCS)?;
    let checkout = tree::read(&workspace(), "")?;
    let mut broken = Vec::new();
    for (page, html) in book.iter().filter(|(page, _)| page.ends_with(".html")) {
        broken.append(&mut links::broken(page, &book, &checkout));

        let path = output.join(&page[links::DOCS.len()..]);
        fs::write(&path, links::rewrite(page, html, repository)).during(path.display())?;
    }
    ensure(broken.is_empty(), || broken.join("\n"))?;

    println!("Open {}", output.join("index.html").display());
    Ok(())
}

fn parse<'a>(arguments: &[&'a str]) -> Result<Repository<'a>> {
    match *arguments {
        [] => Ok(Repository::Relative(OUTPUT_TO_CHECKOUT)),
        ["--base-url", url] => {
            ensure_usage(url.contains("://") && !url.contains(['"', '?', '#', ' ']), || {
                format!(
                    "found --base-url {url}, expected a URL such as https://HOST/PATH, without a query or fragment"
                )
            })?;
            Ok(Repository::Url(url.trim_end_matches('/')))
        }
        _ => Err(Failure::usage(format!(
            "expected no arguments, or --base-url URL\n\n{HELP}"
        ))),
    }
}

/// Takes the output of `mdbook --version`, or `None` if it is not installed.
fn check_version(found: Option<&str>) -> Result<()> {
    ensure(found == Some(&format!("mdbook v{MDBOOK_VERSION}")), || {
        format!(
            "the book needs mdBook {MDBOOK_VERSION}, but PATH has {}. Install it with\n  \
             cargo install --locked mdbook --version {MDBOOK_VERSION}",
            found.unwrap_or("no mdbook")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_or_different_mdbook_gets_the_install_command() {
        assert!(check_version(Some(&format!("mdbook v{MDBOOK_VERSION}"))).is_ok());
        for found in [None, Some("mdbook v0.4.52")] {
            let message = check_version(found).unwrap_err().to_string();
            assert!(message.contains("cargo install --locked mdbook"), "{message}");
        }
    }

    #[test]
    fn the_base_url_must_be_absolute() {
        let parsed = parse(&["--base-url", "https://example.org/main/"]);
        assert!(matches!(parsed, Ok(Repository::Url("https://example.org/main"))));
        assert!(parse(&["--base-url", "example.org"]).is_err());
        assert!(parse(&["--base-url"]).is_err());
    }
}
