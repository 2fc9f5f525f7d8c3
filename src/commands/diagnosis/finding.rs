//! A finding, its two forms in a reply, and who may see the names in it.

use crate::acl::User;
use crate::core::command::{Call, NodeCommand};
use kvshard::Reply;
use kvshard::keyspace::census::ShortName;
use std::sync::Arc;

pub(crate) struct Finding {
    pub level: Level,
    /// Only `subject` holds text of a client.
    pub title: &'static str,
    pub evidence: String,
    pub remedy: &'static str,
    pub subject: Option<Subject>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Level {
    Warning,
    Notice,
}

#[derive(Clone, Copy)]
pub(crate) enum Subject {
    Key(ShortName),
    Prefix(ShortName),
    /// Its text, digest or name.
    Script(ShortName),
    /// The finding's evidence lacks its first words, which name the user.
    User(ShortName),
}

/// The user who gets a reply. Names are for one who may run the report, and may read those keys in every database. Other
/// users are named to one who may list them.
pub(crate) struct Audience {
    user: Arc<User>,
    /// The index of the report's command.
    report: Option<usize>,
    sees_other_users: bool,
}

impl Audience {
    pub(super) fn of(c: &mut Call<'_>, report: &'static NodeCommand) -> Audience {
        let commands = c.core.view.node().registry.all();
        let report = commands.iter().position(|command| command.spec.name == report.spec.name);
        let user = c.client().user.clone();
        Audience { sees_other_users: user.sees_other_users(c.core.view.users().commands()), user, report }
    }

    /// Writes a name, or null if there is none or the user may not see it.
    pub(super) fn write_name(&self, subject: Option<Subject>, r: &mut Reply<'_>) {
        match subject.and_then(|subject| self.name(subject)) {
            Some(name) => r.bulk(&name),
            None => r.null(),
        }
    }

    /// Writes the entry `findings` of a report.
    pub(super) fn write_findings(&self, findings: &[Finding], r: &mut Reply<'_>) {
        r.bulk(b"findings");
        r.array(findings.len());
        for finding in findings {
            r.map(5);
            r.text_entry("level", if finding.level == Level::Warning { "warning" } else { "notice" });
            r.text_entry("title", finding.title);
            r.text_entry("evidence", &self.evidence(finding));
            r.text_entry("remedy", finding.remedy);
            r.bulk(b"subject");
            self.write_name(finding.subject, r);
        }
    }

    /// A paragraph for each finding.
    pub(super) fn text(&self, findings: &[Finding]) -> String {
        let mut text = String::new();
        for finding @ Finding { title, remedy, subject, .. } in findings {
            text += &format!(" * {title}. {}\n", self.evidence(finding));
            if let Some(name) =
                subject.filter(|subject| !matches!(subject, Subject::User(_))).and_then(|subject| self.name(subject))
            {
                text += &format!("   \"{}\"\n", name.escape_ascii());
            }
            text += &format!("   {remedy}\n\n");
        }
        text
    }

    fn evidence(&self, finding: &Finding) -> String {
        let Some(user @ Subject::User(_)) = finding.subject else { return finding.evidence.clone() };
        match self.name(user) {
            Some(name) => format!("The user \"{}\" {}", name.escape_ascii(), finding.evidence),
            None => format!("Another user {}", finding.evidence),
        }
    }

    fn name(&self, subject: Subject) -> Option<Vec<u8>> {
        let report = self.report?;
        let (name, is_shown) = match subject {
            Subject::Key(name) if !name.is_cut() => (name, self.user.may_read_key_anywhere(report, name.bytes())),
            Subject::Key(name) | Subject::Prefix(name) => (name, self.user.may_read_prefix_anywhere(report, name.bytes())),
            Subject::Script(name) => (name, self.user.may_read_prefix_anywhere(report, b"")),
            Subject::User(name) => (name, self.sees_other_users || name.bytes() == &*self.user.name),
        };
        let ending: &[u8] = if name.is_cut() { b"..." } else { b"" };
        is_shown.then(|| [name.bytes(), ending].concat())
    }
}

/// `part` of `whole`; 0 if that is nothing.
pub(super) fn percent(part: u64, whole: u64) -> u64 {
    (part * 100 + whole / 2).checked_div(whole).unwrap_or(0)
}
