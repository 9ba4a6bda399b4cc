//! Parses the XML that a ClusterLabs fence agent prints for the `metadata` action. `FenceAgent` uses it
//! to learn the agent's actions, parameter names and defaults.

use roxmltree::{Document, Node};

use crate::keys;

#[derive(Debug)]
pub(super) struct Metadata {
    pub(super) name: String,
    parameters: Vec<Parameter>,
    actions: Vec<String>,
    /// Whether the agent needs unfencing: each host must run the `on` action when it starts.
    pub(super) needs_on: bool,
}

#[derive(Debug)]
struct Parameter {
    name: String,
    /// An older name of this parameter.
    obsoletes: Option<String>,
    default: Option<String>,
}

impl Parameter {
    fn parse(node: Node<'_, '_>) -> Option<Self> {
        Some(Self {
            name: attribute(node, "name")?,
            obsoletes: attribute(node, "obsoletes"),
            default: node.children().find_map(|content| attribute(content, "default")),
        })
    }
}

fn attribute(node: Node<'_, '_>, name: &str) -> Option<String> {
    node.attribute(name).map(str::to_owned)
}

impl Metadata {
    /// `None` if this is no metadata, or if it lists no action.
    pub(super) fn parse(output: &str) -> Option<Self> {
        // An agent's libraries may print warnings before the XML.
        let xml = &output[output.find("<resource-agent")?..];
        let document = Document::parse(xml).ok()?;

        let all = |tag: &'static str| document.descendants().filter(move |node| node.has_tag_name(tag));
        let on = all("action").find(|action| action.attribute("name") == Some("on"));
        let says = |flag: &str| matches!(on.and_then(|on| on.attribute(flag)), Some("1" | "true"));

        let metadata = Self {
            name: attribute(document.root_element(), "name").unwrap_or_default(),
            parameters: all("parameter").filter_map(Parameter::parse).collect(),
            actions: all("action").filter_map(|node| attribute(node, "name")).collect(),
            needs_on: ["automatic", "required", "on_target"].into_iter().any(says),
        };
        (!metadata.actions.is_empty()).then_some(metadata)
    }

    pub(super) fn supports(&self, action: &str) -> bool {
        self.actions.iter().any(|known| known == action)
    }

    /// Whether the agent lists this parameter, under any of its names.
    pub(super) fn has(&self, key: &str) -> bool {
        self.find(key).is_some()
    }

    /// Whether the agent lists its parameters, and this is none of them.
    pub(super) fn lacks(&self, key: &str) -> bool {
        !self.parameters.is_empty() && !self.has(key)
    }

    /// A key as the agent spells it.
    pub(super) fn spell(&self, key: &str) -> Option<&str> {
        Some(&self.find(key)?.name)
    }

    pub(super) fn default_of(&self, key: &str) -> Option<&str> {
        self.find(key)?.default.as_deref()
    }

    /// The name that has replaced this one.
    pub(super) fn replacement(&self, key: &str) -> Option<&str> {
        let old = Some(keys::normalize(key));
        let replaces = |parameter: &&Parameter| parameter.obsoletes.as_deref().map(keys::normalize) == old;
        Some(&self.parameters.iter().find(replaces)?.name)
    }

    fn find(&self, key: &str) -> Option<&Parameter> {
        let by = |name: fn(&str) -> String| {
            self.parameters
                .iter()
                .find(|parameter| name(&parameter.name) == name(key))
        };
        by(keys::normalize).or_else(|| by(keys::canonical))
    }
}
