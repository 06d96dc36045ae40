//! `roost altmove`

use std::sync::Arc;

use account::{Now, altmove};
use auth::UserRecord;
use clap::Args;
use futures::FutureExt as _;
use serde_json::json;
use store::format::dbox::altmove::{Move, Moved, Way, recognise_volume};

use super::about::{About, Shape};
use super::choose::{Place, Whom, choose, open};
use super::each::{Said, each};
use super::exit::{Exit, Failure};
use super::output::Context;
use super::when;
use crate::time;

/// Looked at between two words about how far it is.
const FILES_AT_A_TIME: u32 = 16;

/// Move old mail to the alternative storage, or back
///
/// Of accounts in an mdbox or sdbox that Roost writes, whole files go to `mail.alternative`: those in which all messages were saved before
/// WHEN. Clients notice nothing, and a run that was interrupted can be repeated. A file with a damaged message stays; it then ends with 65.
#[derive(Debug, Args)]
#[command(override_usage = "roost altmove [OPTIONS] <USER> <--before <WHEN>|--reverse>\n       \
                            roost altmove [OPTIONS] -A <--before <WHEN>|--reverse>")]
pub(crate) struct AltmoveArgs {
    #[command(flatten)]
    whom: Whom,
    #[arg(value_name = "USER", required_unless_present_any = ["all", "pattern"])]
    user: Option<String>,
    /// Move what was saved before then ("90d", a day)
    #[arg(long, value_name = "WHEN", required_unless_present = "reverse")]
    before: Option<String>,
    /// Bring everything back
    #[arg(short, long, conflicts_with = "before")]
    reverse: bool,
}

impl AltmoveArgs {
    pub(crate) fn about(&self) -> About<'_> {
        let words = self.user.as_slice();
        About::Chosen { whom: &self.whom, words, place: Place::First, shape: Shape::MapIfJson }
    }
}

pub(crate) async fn run(context: &Context, args: &AltmoveArgs) -> Result<Exit, Failure> {
    let chosen = choose(context, &args.whom, args.user.as_slice(), Place::First).await?;
    let before = args.before.as_ref().map(|typed| {
        when::parse(typed, time::unix_s()).ok_or_else(|| Failure::usage(format!("{typed} is no moment")))
    });
    let (before, many) = (before.transpose()?, chosen.many);
    let turn = |record: UserRecord| {
        async move {
            let user = record.user.as_str().to_owned();
            let way = way(context, &record, before).await?;
            match carry_out(context, record, way, many).await? {
                Some(moved) => Ok(Some(said(&user, &moved, args.reverse))),
                None if many => Ok(None),
                None => {
                    let why = "only an mdbox or sdbox that Roost writes has an alternative storage";
                    Err(Failure::new(Exit::Data, format!("{user} gets new mail into a Maildir: {why}")))
                }
            }
        }
        .boxed()
    };
    each(context, chosen, "altmove", turn).await
}

/// Out, if a time is given. For the way back each store knows where its files are.
async fn way(context: &Context, record: &UserRecord, before: Option<i64>) -> Result<Way, Failure> {
    let Some(before_unix_s) = before else { return Ok(Way::Back) };
    let (config, services) = (&context.running.config, &context.running.services);
    // Stores remember it, for whoever reads them from wherever.
    let Some(Ok(alternative)) = config.mail.alternative.as_ref().map(std::path::absolute) else {
        return Err(Failure::new(Exit::Config, "there is no alternative storage: set mail.alternative"));
    };
    let home = services.homes.home_below(&alternative, record);
    let home = home.map_err(|error| Failure::usage(error.to_string()))?;
    let (fs, root, site) =
        (Arc::clone(&context.running.fs), config.mail.root.clone(), config.cluster.site.clone());
    let recognise = move || recognise_volume(&*fs, &root, &alternative, &site);
    services.threads.run_command(recognise).await?.map_err(failed)?;
    Ok(Way::Out { home, before_unix_s })
}

/// `None`: the account is in a Maildir.
async fn carry_out(
    context: &Context,
    record: UserRecord,
    way: Way,
    many: bool,
) -> Result<Option<Moved>, Failure> {
    let threads = &context.running.services.threads;
    let one = open(context, record, many).await?;
    // It is in use as long as this takes.
    let _session = one.account.watched.join();
    // In this order: the account can be opened anew in between.
    let snapshot = one.snapshot()?;
    let reader = one.reader()?;
    let plan = move || altmove::plan(&snapshot, &reader, &way, Now { unix_us: time::unix_us() });
    let Some(mut moving) = threads.run_command(plan).await?.map_err(failed)? else { return Ok(None) };
    let total = moving.left();
    while moving.left() > 0 {
        moving = threads.run_command(move || some_more(moving)).await?.map_err(failed)?;
        if !many {
            context.out.progress(total - moving.left(), total, "files", "altmove").await?;
        }
    }
    Ok(Some(moving.moved().clone()))
}

fn some_more(mut moving: Move) -> nfs_compat::Result<Move> {
    for _ in 0..FILES_AT_A_TIME {
        moving.step()?;
    }
    Ok(moving)
}

fn failed(error: nfs_compat::Error) -> Failure {
    Failure::new(Exit::Disk, error.to_string())
}

fn said(user: &str, Moved { files, bytes, damaged }: &Moved, is_back: bool) -> Said {
    let way = if is_back { "back from" } else { "to" };
    let mut text = format!("{user}: {files} files of {bytes} bytes moved {way} the alternative storage\n");
    let damaged: Vec<_> = damaged.iter().map(|file| file.display().to_string()).collect();
    for file in &damaged {
        text.push_str(&format!(
            "{user}: {file} stays, a message in it is damaged: see `roost verify {user}`\n"
        ));
    }
    let exit = if damaged.is_empty() { Exit::Ok } else { Exit::Data };
    Said { text, value: json!({ "files": files, "bytes": bytes, "damaged": damaged }), exit }
}
