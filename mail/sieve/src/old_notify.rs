//! `notify` and `denotify` of draft-martin-sieve-notify, which `enotify` replaced. Old scripts still use them.

use crate::SieveError;
use crate::arguments::Arguments;
use crate::check::Checker;
use crate::matching::{Keys, Matcher};
use crate::notify::{Notify, encoded};
use crate::run::Run;
use crate::text::Text;

#[derive(Debug)]
pub(crate) struct OldNotify {
    id: Text,
    priority: &'static str,
    message: Text,
    recipients: Vec<Text>,
}

#[derive(Debug)]
pub(crate) struct Denotify {
    id: Option<(Matcher, Keys)>,
    priority: Option<&'static str>,
}

pub(crate) struct QueuedNotification {
    id: String,
    priority: &'static str,
    notify: Notify,
}

pub(crate) fn read(checker: &Checker, a: &mut Arguments<'_>) -> Result<OldNotify, SieveError> {
    if a.tag_text("method")?.is_some_and(|method| !method.eq_ignore_ascii_case("mailto")) {
        return Err(a.error("the only method is \"mailto\""));
    }
    Ok(OldNotify {
        id: checker.text(a.tag_text("id")?.unwrap_or_default(), a.line)?,
        message: checker.text(a.tag_text("message")?.unwrap_or("$from$: $subject$"), a.line)?,
        recipients: checker.texts(&a.tag_texts("options")?.unwrap_or_default(), a.line)?,
        priority: priority(a).unwrap_or("normal"),
    })
}

pub(crate) fn read_denotify(checker: &mut Checker, a: &mut Arguments<'_>) -> Result<Denotify, SieveError> {
    checker.needs("notify", "'denotify'", a.line)?;
    let priority = priority(a);
    let matcher = checker.matcher(a)?;
    Ok(Denotify {
        priority,
        id: if a.count() > 0 { Some((matcher, checker.keys(matcher, a)?)) } else { None },
    })
}

fn priority(a: &mut Arguments<'_>) -> Option<&'static str> {
    ["low", "normal", "high"].into_iter().find(|tag| a.tag(tag))
}

impl OldNotify {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        let mut body = run.text(&self.message)?;
        let mut field = |name| {
            Ok::<_, SieveError>(message::words::decode(run.field(name)?.first().map_or(b"", Vec::as_slice)))
        };
        for (name, value) in [
            ("$from$", field("From")?),
            ("$subject$", field("Subject")?),
            ("$env-from$", run.delivery.sender.to_owned()),
        ] {
            run.charge_memory(body.matches(name).count() * value.len())?;
            body = body.replace(name, &value);
        }

        for to in run.texts(&self.recipients)? {
            let method = format!("mailto:{}?subject=New%20mail&body={}", encoded(&to), encoded(&body));
            run.charge_memory(method.len())?;
            let id = run.text(&self.id)?;
            run.notifications.push(QueuedNotification {
                id,
                priority: self.priority,
                notify: Notify::to(method),
            });
        }
        Ok(())
    }
}

impl Denotify {
    pub(crate) fn run(&self, run: &mut Run<'_>) -> Result<(), SieveError> {
        for queued in std::mem::take(&mut run.notifications) {
            run.charge_scan(0)?;
            let id = std::slice::from_ref(&queued.id);
            let has_id =
                self.id.as_ref().map_or(Ok(true), |(matcher, keys)| run.matches(*matcher, id, keys))?;
            if !has_id || self.priority.is_some_and(|priority| priority != queued.priority) {
                run.notifications.push(queued);
            }
        }
        Ok(())
    }
}

impl Run<'_> {
    pub(crate) fn send_notifications(&mut self) -> Result<(), SieveError> {
        for queued in std::mem::take(&mut self.notifications) {
            queued.notify.run(self)?;
        }
        Ok(())
    }
}
