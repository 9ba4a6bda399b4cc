//! Corrects and checks the links in mdBook's HTML.
//!
//! mdBook gives each link to a Markdown file the extension `.html`. That is wrong for a file outside `docs/`, which
//! it does not build, and for the README and the table of contents, which it builds under other names.

use crate::tree::{Tree, resolve};

/// The prefix of the book's paths.
pub(super) const DOCS: &str = "docs/";

/// What precedes a link or a picture. Text cannot be mistaken for it, because mdBook escapes `<`.
const LINK_STARTS: [&str; 2] = ["<a href=\"", "<img src=\""];

/// Where the book's readers find the files outside `docs/`.
#[derive(Clone, Copy)]
pub(super) enum Repository<'a> {
    /// At this path from the top of the book, which ends with a slash.
    Relative(&'a str),
    /// Below this URL, which does not end with a slash.
    Url(&'a str),
}

/// The file that a link means, by its path in the repository.
enum Target {
    Book(String),
    Outside(String),
}

/// The page with links that work.
pub(super) fn rewrite(page: &str, html: &str, repository: Repository<'_>) -> String {
    let to_top = "../".repeat(page.matches('/').count() - DOCS.matches('/').count());

    let mut rewritten = String::new();
    let mut copied = 0;
    for (offset, link) in links(html) {
        let (path, _) = link.split_once('#').unwrap_or((link, ""));
        let corrected = match (target(page, path), repository) {
            (None, _) => continue,
            _ if path.is_empty() => continue,
            (Some(Target::Book(file)), _) => format!("{to_top}{}", &file[DOCS.len()..]),
            (Some(Target::Outside(file)), Repository::Relative(top)) => format!("{to_top}{top}{file}"),
            (Some(Target::Outside(file)), Repository::Url(url)) => format!("{url}/{file}"),
        };

        rewritten.push_str(&html[copied..offset]);
        rewritten.push_str(&corrected);
        copied = offset + path.len();
    }
    rewritten + &html[copied..]
}

/// A message for each link of a built page that would lead nowhere, even after [`rewrite`].
pub(super) fn broken(page: &str, book: &Tree, checkout: &Tree) -> Vec<String> {
    let mut broken = Vec::new();
    for (_, link) in links(&book[page]) {
        let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
        let has_anchor = |html: &String| anchor.is_empty() || html.contains(&format!(" id=\"{anchor}\""));
        let exists = match target(page, path) {
            Some(Target::Book(file)) => book.get(&file).is_some_and(has_anchor),
            // A forge makes the anchors of these files, and `ci manual` checks them.
            Some(Target::Outside(file)) => checkout.contains_key(&file),
            None => false,
        };

        if !exists {
            broken.push(format!(
                "{page}: the link {link} leads to no file or heading in the book"
            ));
        }
    }
    broken
}

/// The targets of links and pictures with their offsets, in order, except those on the web.
fn links(html: &str) -> Vec<(usize, &str)> {
    let mut links = Vec::new();
    for start in LINK_STARTS {
        for (index, _) in html.match_indices(start) {
            let offset = index + start.len();
            let link = html[offset..].split('"').next().unwrap_or_default();
            if !link.contains("://") {
                links.push((offset, link));
            }
        }
    }
    links.sort_unstable();
    links
}

/// `None` if the path leaves the repository.
fn target(page: &str, path: &str) -> Option<Target> {
    let file = resolve(page, path)?;
    if file.starts_with(DOCS) {
        let file = file.replace("/README.html", "/index.html");
        return Some(Target::Book(file.replace("/SUMMARY.html", "/toc.html")));
    }

    match file.strip_suffix(".html") {
        Some(stem) => Some(Target::Outside(format!("{stem}.md"))),
        None => Some(Target::Outside(file)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree;

    const PAGE: &str = "docs/firmware/kit.html";

    fn html(link: &str) -> String {
        format!("<h1 id=\"own\">Own</h1><img src=\"../a.svg\"><a href=\"{link}\">text</a>")
    }

    #[test]
    fn links_to_the_index_and_out_of_the_book_are_rewritten() {
        for (link, expected) in [
            ("../README.html#top", "../index.html#top"),
            ("../../README.html#top", "../../../README.md#top"),
            ("../SUMMARY.html", "../toc.html"),
            ("../../core/src", "../../../core/src"),
            ("../store.html", "../store.html"),
            ("#own", "#own"),
            (
                "https://example.org/README.html",
                "https://example.org/README.html",
            ),
        ] {
            assert_eq!(
                rewrite(PAGE, &html(link), Repository::Relative("../../")),
                html(expected)
            );
        }
    }

    #[test]
    fn a_base_url_replaces_the_checkout() {
        let repository = Repository::Url("https://example.org/main");
        let rewritten = rewrite(PAGE, &html("../../CHANGELOG.html#next"), repository);
        assert_eq!(rewritten, html("https://example.org/main/CHANGELOG.md#next"));
    }

    #[test]
    fn detects_broken_links_and_anchors() {
        let checkout = tree::of(&[("README.md", ""), ("docs/unlisted.md", "")]);
        for (link, faults) in [
            ("#own", 0),
            ("../README.html#top", 0),
            ("../../README.html#top", 0),
            ("#top", 1),
            ("../README.html#to", 1),
            ("../unlisted.html", 1),
            ("../../gone.rs", 1),
            ("../../../README.html", 1),
        ] {
            let book = tree::of(&[
                (PAGE, &html(link)),
                ("docs/index.html", "<h1 id=\"top\">"),
                ("docs/a.svg", ""),
            ]);
            let found = broken(PAGE, &book, &checkout);
            assert_eq!(found.len(), faults, "{link}: {found:?}");
        }
    }
}
