//! The manual lists all its pages, and every link to one of them or from one of them works.

use crate::{read, root};
use std::fs;
use std::path::Path;

/// The documents outside `docs/`.
const OTHER_DOCUMENTS: [&str; 4] =
    ["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "SECURITY.md"];

/// Returns the paths of the pages in the repository.
pub fn pages() -> Vec<String> {
    let mut pages = Vec::new();
    for entry in fs::read_dir(root().join("docs")).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "md") {
            pages.push(format!("docs/{}", path.file_name().unwrap().display()));
        }
    }
    pages
}

/// Returns the text of a document without its code blocks.
fn prose(document: &str) -> String {
    read(document).split("```").step_by(2).collect()
}

/// Returns the anchor that GitHub and mdBook give a heading.
fn anchor_of(heading: &str) -> String {
    let title = heading.trim_start_matches('#').trim().to_lowercase();
    title.replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

/// Reports whether `target`, a relative link in `document`, leads to a file and to its heading.
fn exists(document: &str, target: &str) -> bool {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    let path = match file {
        "" => Path::new(document).to_owned(),
        _ => Path::new(document).with_file_name(file),
    };

    if !root().join(&path).exists() {
        return false;
    }
    if anchor.is_empty() {
        return true;
    }

    let text = prose(path.to_str().unwrap());
    text.lines().any(|line| line.starts_with('#') && anchor_of(line) == anchor)
}

#[test]
fn the_table_of_contents_lists_every_page() {
    let contents = read("docs/README.md");
    let entries: Vec<&str> = contents.lines().filter(|line| line.starts_with("- [")).collect();

    for page in pages().iter().filter(|page| *page != "docs/README.md") {
        let link = format!("]({})", page.trim_start_matches("docs/"));
        assert!(entries.iter().any(|entry| entry.contains(&link)), "docs/README.md omits {page}");
    }
}

#[test]
fn links_in_documents_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for document in pages().into_iter().chain(OTHER_DOCUMENTS.map(str::to_owned)) {
        for rest in prose(&document).split("](").skip(1) {
            let (target, _) = rest.split_once(')').unwrap();
            if !target.contains("://") && !exists(&document, target) {
                broken.push(format!("{document}: {target}"));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn the_documented_dependency_works_from_a_clone() {
    for document in ["README.md", "docs/install.md"] {
        let dependency = r#"axon-core = { path = "../axon/axon-core""#;
        assert!(read(document).contains(dependency), "{document} lacks {dependency}");
    }
}
