//! A query as FT.EXPLAIN shows it.

use super::tree::{Bound, Kind, Lookup, NodeId, Query, Target, VectorClause};
use crate::index::{FieldMask, text_fields};
use crate::text::{Derived, Pattern};
use kvshard::Error;
use std::borrow::Cow;

/// The longest explanation. Each line repeats its indentation and the names of its fields.
const EXPLANATION_BYTES_MAX: usize = 16 << 20;

impl Query {
    /// One line for each node, indented by its depth.
    pub fn explain(&self) -> Result<String, Error> {
        let mut out = String::new();
        let Some((k, clause)) = self.nearest.zip(self.nearest_clause()) else {
            return self.write_node(self.root, 0, &mut out).map(|()| out);
        };
        out += "VECTOR {";
        if !matches!(self.nodes[self.root].kind, Kind::All) {
            out += "\n";
            self.write_node(self.root, 1, &mut out)?;
            out += "} => {";
        }
        Ok(format!("{out}K={k} nearest vectors to {}}}\n", self.vector_text(clause)))
    }

    fn write_node(&self, id: NodeId, depth: usize, out: &mut String) -> Result<(), Error> {
        let (node, indent) = (&self.nodes[id], "  ".repeat(depth));
        *out += &indent;
        if node.fields != FieldMask::MAX && (matches!(node.kind, Kind::Text { .. }) || !node.kind.children().is_empty()) {
            let named = text_fields(&self.definition).enumerate().filter(|(bit, _)| node.fields >> bit & 1 == 1);
            let names: Vec<_> = named.map(|(_, (field, _))| self.field_name(field)).collect();
            *out += &format!("@{}:", if names.is_empty() { "NULL".into() } else { names.join("|") });
        }
        *out += &self.head(&node.kind);
        if matches!(node.kind, Kind::Tags(_)) || !node.kind.children().is_empty() {
            *out += "\n";
            if let Kind::Tags(list) = &node.kind {
                out.extend(
                    self.lookups[list.lookups.clone()].iter().map(|lookup| format!("{indent}  {}\n", lookup_text(lookup))),
                );
            }
            node.kind.children().iter().try_for_each(|&child| self.write_node(child, depth + 1, out))?;
            *out += &(indent + "}");
        }
        let mut attributes = Vec::from_iter((node.weight != 1.0).then(|| format!("$weight: {};", node.weight)));
        if let Kind::And(_, Some(proximity)) = node.kind
            && !proximity.is_phrase
        {
            attributes.extend(proximity.slop.map(|slop| format!("$slop: {slop};")));
            attributes.push(format!("$inorder: {};", proximity.is_in_order));
        }
        if !attributes.is_empty() {
            let space = if matches!(node.kind, Kind::Text { .. }) { "" } else { " " };
            *out += &format!(" => {{{space}{}{space}}}", attributes.join(" "));
        }
        *out += "\n";
        if out.len() > EXPLANATION_BYTES_MAX {
            return Err(Error::Owned(format!("The explanation has more than {EXPLANATION_BYTES_MAX} bytes")));
        }
        Ok(())
    }

    fn head(&self, kind: &Kind) -> String {
        let sign = |bound: &Bound| if bound.is_exclusive { "<" } else { "<=" };
        match kind {
            Kind::All => "<WILDCARD>".into(),
            Kind::Nothing => "<empty>".into(),
            Kind::And(_, Some(proximity)) if proximity.is_phrase => "EXACT {".into(),
            Kind::And(..) => "INTERSECT {".into(),
            Kind::Or(_) => "UNION {".into(),
            Kind::Not(_) => "NOT{".into(),
            Kind::Optional(_) => "OPTIONAL{".into(),
            Kind::Text { lookup } => lookup_text(&self.lookups[*lookup]),
            Kind::Tags(list) => format!("TAG:@{} {{", self.field_name(list.field)),
            Kind::Numeric { field, min, max } => {
                format!("NUMERIC {{{:.6} {} @{} {} {:.6}}}", min.value, sign(min), self.field_name(*field), sign(max), max.value)
            }
            Kind::Geo { field, circle } => {
                let (name, center) = (self.field_name(*field), circle.center);
                format!("GEO {name}:{{{:.6},{:.6} --> {:.6} {}}}", center.longitude, center.latitude, circle.radius, circle.unit)
            }
            Kind::Shape { field, relation, .. } => format!("GEOSHAPE{{@{} {}}}", self.field_name(*field), relation.name()),
            Kind::VectorRange { clause } => {
                let clause = &self.vectors[*clause];
                format!("VECTOR {{Vectors that are within {} distance radius from {}}}", clause.radius, self.vector_text(clause))
            }
            Kind::Missing { field } => format!("ISMISSING{{{}}}", self.field_name(*field)),
            Kind::Keys(keys) => format!("IDS {{{}}}", String::from_utf8_lossy(&keys.join(&b','))),
        }
    }

    fn vector_text(&self, clause: &VectorClause) -> String {
        let text = String::from_utf8_lossy;
        let yields = clause.yields.as_ref().map(|name| format!(", yields distance as `{}`", text(name))).unwrap_or_default();
        let (parameter, field, attributes) = (text(&clause.parameter), self.field_name(clause.field), text(&clause.attributes));
        format!("`${parameter}` in vector index associated with field @{field}{attributes}{yields}")
    }

    fn field_name(&self, field: usize) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.definition.fields[field].name)
    }
}

fn lookup_text(lookup: &Lookup) -> String {
    let text = Derived::shown(lookup.target.text());
    match &lookup.target {
        Target::Term(_) if lookup.is_expansion => text + "(expanded)",
        Target::Term(_) if text.is_empty() => "\"\"".into(),
        Target::Term(_) => text,
        Target::Pattern(Pattern::Prefix(_)) => format!("PREFIX{{{text}*}}"),
        Target::Pattern(Pattern::Suffix(_)) => format!("SUFFIX{{*{text}}}"),
        Target::Pattern(Pattern::Infix(_)) => format!("INFIX{{*{text}*}}"),
        Target::Pattern(Pattern::Wildcard(_)) => format!("WILDCARD{{{text}}}"),
        Target::Pattern(Pattern::Fuzzy(..)) => format!("FUZZY{{{text}}}"),
    }
}
