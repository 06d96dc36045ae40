//! Turns a command whose QUERY is confined to one public or shared mailbox into the same command for that mailbox's
//! account. Any other query that names such a mailbox is refused by the search.

use model::MailboxName;
use model::rights::Right;

use super::Command;
use super::output::Context;
use super::select_users::resolve_users;
use super::target::CommandTarget;
use crate::admin::AdminError;
use crate::admin::query::ParsedQuery;
use crate::time;

/// What a command does with the messages that it finds.
struct QueryUse {
    /// The operands between the user and the query.
    operands: usize,
    needs: &'static [Right],
}

fn query_use(command: &Command) -> Option<QueryUse> {
    const REMOVE: &[Right] = &[Right::Read, Right::Trash, Right::Expunge];
    let (operands, needs): (usize, &[Right]) = if matches!(command, Command::Search(_)) {
        (0, &[Right::Read])
    } else if matches!(command, Command::Fetch(_)) {
        (1, &[Right::Read])
    } else if matches!(command, Command::Flags(_)) {
        (1, &[Right::Read, Right::Write, Right::Seen, Right::Trash])
    } else if matches!(command, Command::Expunge(_)) {
        (0, REMOVE)
    } else if let Command::Move(args) = command {
        (1, if args.keep { &[Right::Read] } else { REMOVE })
    } else {
        return None;
    };
    Some(QueryUse { operands, needs })
}

/// Returns the arguments of the other command. This node must own the user's account.
pub(super) async fn redirect(
    context: &Context,
    command: &Command,
) -> Result<Option<Vec<String>>, AdminError> {
    let Some(QueryUse { operands, needs }) = query_use(command) else { return Ok(None) };
    let CommandTarget::Chosen { selector, words, place } = command.target() else { return Ok(None) };
    let sharing = &context.running.services.sharing;
    let is_shared =
        |word: &String| MailboxName::new(word).is_ok_and(|name| sharing.account_of(&name).is_some());
    // A guest never sees removed mail.
    let is_plain = selector.wildcard().is_none() && !context.words.iter().any(|word| word == "--expunged");
    if !is_plain || !words.iter().any(is_shared) {
        return Ok(None);
    }

    let mut chosen = resolve_users(context, selector, words, place).await?;
    let query = ParsedQuery::parse(chosen.rest.get(operands..).unwrap_or_default(), time::unix_s())?;
    let Some(typed) = query.required_mailbox().filter(|name| !name.contains(['*', '%', '?'])) else {
        return Ok(None);
    };
    let (Some(user), Ok(name)) = (chosen.users.pop(), MailboxName::new(typed)) else { return Ok(None) };
    let Some(record) = user.find(context).await? else { return Ok(None) };
    let one = context.open(&record).await?;
    let Some(shared) = context.shared_mailbox(&one, &name).await? else { return Ok(None) };
    // In that account, these would match other mailboxes too, or a name that the user has not typed.
    if query.mailboxes() != [typed] || shared.name.as_str().contains(['*', '%', '?']) {
        return Ok(None);
    }
    shared.require(context, needs).await?;

    let mut rest = chosen.rest;
    let key = rest
        .windows(2)
        .skip(operands)
        .position(|pair| pair[0].eq_ignore_ascii_case("mailbox") && pair[1] == typed);
    let Some(key) = key else { return Ok(None) };
    rest[operands + key + 1] = shared.name.to_string();
    // The key that was changed may be the text of another.
    let changed = ParsedQuery::parse(&rest[operands..], time::unix_s())?;
    if changed.required_mailbox() != Some(shared.name.as_str()) {
        return Ok(None);
    }

    if matches!(command, Command::Move(_)) {
        let Ok(to) = MailboxName::new(&rest[0]) else { return Ok(None) };
        let to = context.shared_mailbox(&one, &to).await?;
        let Some(to) = to.filter(|to| to.owner.record.account == shared.owner.record.account) else {
            return Ok(None);
        };
        to.require(context, &[Right::Insert]).await?;
        rest[0] = to.name.to_string();
    }
    Ok(Some(with_operands(&context.words, words, &shared.owner.name, rest)))
}

/// The command's name and options from `arguments`, without those that select users, and with other operands.
fn with_operands(arguments: &[String], operands: &[String], user: &str, rest: Vec<String>) -> Vec<String> {
    let mut kept: Vec<&String> = arguments.iter().collect();
    for operand in operands.iter().rev() {
        if let Some(at) = kept.iter().rposition(|word| *word == operand) {
            kept.remove(at);
        }
    }
    if let Some(at) = kept.iter().position(|word| ["-u", "--user"].contains(&word.as_str())) {
        kept.drain(at..kept.len().min(at + 2));
    }
    kept.retain(|word| *word != "--" && !word.starts_with("--user=") && !word.starts_with("-u"));

    let mut arguments: Vec<String> = kept.into_iter().cloned().collect();
    arguments.extend([format!("--user={user}"), "--".to_owned()]);
    arguments.extend(rest);
    arguments
}

#[cfg(test)]
mod tests {
    use super::with_operands;

    #[test]
    fn the_other_command_has_the_same_options() {
        let words = |text: &str| text.split(' ').map(str::to_owned).collect::<Vec<_>>();
        for (arguments, operands) in [
            ("fetch ada uid mailbox P/N --json", "ada uid mailbox P/N"),
            ("fetch -u ada --json uid mailbox P/N", "uid mailbox P/N"),
            ("fetch --json --user=ada -- uid mailbox P/N", "uid mailbox P/N"),
        ] {
            let other = with_operands(&words(arguments), &words(operands), "office", words("uid mailbox N"));
            assert_eq!(other.join(" "), "fetch --json --user=office -- uid mailbox N", "{arguments}");
        }
    }
}
