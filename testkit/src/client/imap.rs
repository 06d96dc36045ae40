//! A minimal IMAP client that can read and change the contents of an account.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::SocketAddr;
use std::time::Duration;

use super::imap_value::{Fetched, Kind, Status, Untagged, Value, status, untagged};
use super::{Failure, Result, Wire, printable_prefix};

/// The tagged status and the untagged responses of one command.
#[derive(Debug)]
pub struct Reply {
    pub status: Status,
    pub untagged: Vec<Untagged>,
}

impl Reply {
    pub fn fetched(self) -> Vec<Fetched> {
        let each = self.untagged.into_iter();
        each.filter_map(|one| if let Untagged::Fetch(fetched) = one { Some(fetched) } else { None }).collect()
    }

    /// Returns the arguments of the named response code, from the tagged or an untagged response.
    fn code(&self, name: &str) -> Option<Vec<&str>> {
        let mut told = self.untagged.iter().filter_map(|one| {
            if let Untagged::Status(status) = one { status.code_words(name) } else { None }
        });
        self.status.code_words(name).or_else(|| told.next_back())
    }

    pub fn code_number(&self, name: &str) -> Option<u64> {
        self.code(name)?.first()?.parse().ok()
    }

    /// Returns the arguments of each untagged response with this name.
    pub fn responses(&self, name: &str) -> Vec<&[Value]> {
        let each = self.untagged.iter().filter_map(|one| {
            let Untagged::Other(values) = one else { return None };
            let (first, rest) = values.split_first()?;
            first.atom()?.eq_ignore_ascii_case(name).then_some(rest)
        });
        each.collect()
    }
}

/// The UIDVALIDITY and UID from an APPENDUID or COPYUID response code (RFC 4315).
pub type UidPlusId = (u32, u32);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Selected {
    pub exists: u32,
    pub uidvalidity: u32,
    pub uidnext: u32,
    pub modseq: Option<u64>,
}

#[derive(Debug)]
pub struct Imap {
    wire: Wire,
    tag: u32,
    frozen: bool,
    /// Unread responses that arrived before the IDLE continuation, newest first.
    early: Vec<Untagged>,
}

/// `FROZEN` announces that later responses may be stale. `THAWED` announces that they are current again.
const FROZEN: &str = "Read-only for now";
const THAWED: &str = "Read-only no more";

impl Imap {
    pub fn connect(address: SocketAddr, timeout: Duration) -> Result<Self> {
        Self::over(Wire::connect(address, timeout)?)
    }

    /// Reads the greeting.
    pub fn over(wire: Wire) -> Result<Self> {
        let mut imap = Self { wire, tag: 0, frozen: false, early: Vec::new() };
        let line = imap.logical_line()?;
        match line.strip_prefix(b"* ").and_then(status).map(|status| status.kind) {
            Some(Kind::Ok | Kind::Preauth) => Ok(imap),
            Some(Kind::Bye) => Err(Failure::Lost(printable_prefix(&line))),
            Some(Kind::No | Kind::Bad) | None => Err(Failure::Broken(printable_prefix(&line))),
        }
    }

    pub fn login(address: SocketAddr, user: &str, password: &str, timeout: Duration) -> Result<Self> {
        let mut imap = Self::connect(address, timeout)?;
        imap.command(&format!("LOGIN {} {}", quoted(user), quoted(password)))?;
        Ok(imap)
    }

    pub fn wire(&mut self) -> &mut Wire {
        &mut self.wire
    }

    /// Whether the server has announced that its responses may be stale.
    pub fn is_frozen(&self) -> bool {
        self.frozen
    }

    /// Parses an untagged response and updates `frozen`.
    fn untagged(&mut self, bytes: &[u8]) -> Result<Untagged> {
        let one = untagged(bytes)?;
        if let Untagged::Status(status) = &one {
            let said = |words: &str| status.kind == Kind::Ok && status.text.starts_with(words);
            self.frozen = said(FROZEN) || self.frozen && !said(THAWED);
        }
        Ok(one)
    }

    /// Sends a command and waits for its completion. Any status other than OK is an error.
    pub fn command(&mut self, command: &str) -> Result<Reply> {
        let tag = self.send(command.as_bytes())?;
        self.answer(&tag)
    }

    /// Sends a command without waiting. Returns the tag to pass to `answer`.
    pub fn send(&mut self, command: &[u8]) -> Result<String> {
        self.tag += 1;
        let tag = format!("t{}", self.tag);
        let mut line = format!("{tag} ").into_bytes();
        line.extend_from_slice(command);
        line.extend_from_slice(b"\r\n");
        self.wire.send(&line)?;
        Ok(tag)
    }

    pub fn answer(&mut self, tag: &str) -> Result<Reply> {
        let mut seen = Vec::new();
        loop {
            let line = self.logical_line()?;
            if let Some(rest) = line.strip_prefix(b"* ") {
                seen.push(self.untagged(rest)?);
                continue;
            }
            let tagged = line.strip_prefix(tag.as_bytes()).and_then(|rest| rest.strip_prefix(b" "));
            let Some(status) = tagged.and_then(status) else {
                return Err(Failure::Broken(printable_prefix(&line)));
            };
            return match status.kind {
                Kind::Ok => Ok(Reply { status, untagged: seen }),
                Kind::No | Kind::Bad => Err(Failure::Refused(printable_prefix(&line))),
                Kind::Bye | Kind::Preauth => Err(Failure::Broken(printable_prefix(&line))),
            };
        }
    }

    /// Reads one response line, including its literals.
    fn logical_line(&mut self) -> Result<Vec<u8>> {
        let mut whole = self.wire.line()?;
        let mut announced = literal_at_end(&whole);
        while let Some(count) = announced {
            let literal = self.wire.exact(count)?;
            whole.extend_from_slice(b"\r\n");
            whole.extend_from_slice(&literal);
            let rest = self.wire.line()?;
            // Search only `rest`, because the literal itself may end in `{9}`.
            announced = literal_at_end(&rest);
            whole.extend_from_slice(&rest);
        }
        Ok(whole)
    }

    /// Waits for a continuation request. Returns the untagged responses that preceded it.
    pub fn continuation(&mut self, tag: &str) -> Result<Vec<Untagged>> {
        let mut seen = Vec::new();
        loop {
            let line = self.logical_line()?;
            if line.starts_with(b"+") {
                return Ok(seen);
            }
            if line.starts_with(tag.as_bytes()) {
                return Err(Failure::Refused(printable_prefix(&line)));
            }
            let rest = line.strip_prefix(b"* ").ok_or_else(|| Failure::Broken(printable_prefix(&line)))?;
            seen.push(self.untagged(rest)?);
        }
    }

    /// Appends a message with a synchronizing literal (RFC 3501 §6.3.11). Returns the APPENDUID.
    pub fn append(&mut self, mailbox: &str, flags: &str, message: &[u8]) -> Result<Option<UidPlusId>> {
        let command = format!("APPEND {} ({flags}) {{{}}}", quoted(mailbox), message.len());
        let tag = self.send(command.as_bytes())?;
        self.continuation(&tag)?;
        self.wire.send(message)?;
        self.wire.send(b"\r\n")?;
        let reply = self.answer(&tag)?;
        Ok(reply.status.code_words("APPENDUID").and_then(|words| parse_uidplus(&words, 1)))
    }

    pub fn select(&mut self, mailbox: &str) -> Result<Selected> {
        self.select_since(mailbox, None).map(|(selected, _)| selected)
    }

    /// Selects a mailbox and requests the changes since a UIDVALIDITY and mod-sequence (RFC 7162 §3.2.5).
    pub fn select_since(&mut self, mailbox: &str, since: Option<(u32, u64)>) -> Result<(Selected, Reply)> {
        let since = since.map(|(uidvalidity, modseq)| format!(" (QRESYNC ({uidvalidity} {modseq}))"));
        let reply = self.command(&format!("SELECT {}{}", quoted(mailbox), since.unwrap_or_default()))?;
        let mut exists = reply
            .untagged
            .iter()
            .filter_map(|one| if let Untagged::Exists(exists) = one { Some(*exists) } else { None });
        let exists = exists.next_back().ok_or_else(|| Failure::Broken("SELECT without EXISTS".to_owned()))?;
        let number = |name: &str| reply.code_number(name).and_then(|number| u32::try_from(number).ok());
        let missing = |name: &str| Failure::Broken(format!("SELECT without {name}"));
        let selected = Selected {
            exists,
            uidvalidity: number("UIDVALIDITY").ok_or_else(|| missing("UIDVALIDITY"))?,
            uidnext: number("UIDNEXT").ok_or_else(|| missing("UIDNEXT"))?,
            modseq: reply.code_number("HIGHESTMODSEQ"),
        };
        Ok((selected, reply))
    }

    /// Runs UID FETCH. Returns one entry per message, in UID order.
    pub fn uid_fetch(&mut self, set: &str, items: &str) -> Result<Vec<Fetched>> {
        let fetched = self.command(&format!("UID FETCH {set} {items}"))?.fetched();
        // Flag changes by other sessions also arrive as FETCH. Keep the response with the most items for each
        // UID.
        let mut fullest: BTreeMap<Option<u32>, Fetched> = BTreeMap::new();
        for one in fetched {
            match fullest.entry(one.uid()) {
                Entry::Vacant(free) => {
                    free.insert(one);
                }
                Entry::Occupied(mut have) if have.get().items.len() < one.items.len() => {
                    have.insert(one);
                }
                Entry::Occupied(_) => {}
            }
        }
        Ok(fullest.into_values().collect())
    }

    /// Runs UID COPY. Returns the copy's UID if the server reports it.
    pub fn uid_copy(&mut self, uid: u32, to: &str) -> Result<Option<UidPlusId>> {
        let reply = self.command(&format!("UID COPY {uid} {}", quoted(to)))?;
        Ok(reply.status.code_words("COPYUID").and_then(|words| parse_uidplus(&words, 2)))
    }

    /// Runs UID MOVE (RFC 6851). Returns the destination UID if the server reports it.
    pub fn uid_move(&mut self, uid: u32, to: &str) -> Result<Option<UidPlusId>> {
        let reply = self.command(&format!("UID MOVE {uid} {}", quoted(to)))?;
        Ok(reply.code("COPYUID").and_then(|words| parse_uidplus(&words, 2)))
    }

    pub fn uid_search(&mut self, query: &str) -> Result<Vec<u32>> {
        let reply = self.command(&format!("UID SEARCH {query}"))?;
        let found = reply.responses("SEARCH").into_iter().flatten();
        Ok(found.filter_map(|value| value.number()?.try_into().ok()).collect())
    }

    /// Returns the names of all selectable mailboxes, in their wire encoding.
    pub fn list(&mut self) -> Result<Vec<String>> {
        let reply = self.command("LIST \"\" \"*\"")?;
        let named = reply.responses("LIST").into_iter().filter(|values| {
            let attributes = values.first().and_then(Value::list).unwrap_or_default();
            !attributes.iter().filter_map(Value::atom).any(|one| one.eq_ignore_ascii_case("\\Noselect"))
        });
        Ok(named
            .filter_map(|values| Some(String::from_utf8_lossy(values.get(2)?.bytes()?).into_owned()))
            .collect())
    }

    /// Starts IDLE (RFC 2177). Returns the tag to pass to `idle_end`.
    pub fn idle(&mut self) -> Result<String> {
        let tag = self.send(b"IDLE")?;
        self.early = self.continuation(&tag)?;
        self.early.reverse();
        Ok(tag)
    }

    /// Waits for the next untagged response during IDLE.
    pub fn idle_next(&mut self) -> Result<Untagged> {
        if let Some(early) = self.early.pop() {
            return Ok(early);
        }
        let line = self.logical_line()?;
        let rest = line.strip_prefix(b"* ").ok_or_else(|| Failure::Broken(printable_prefix(&line)))?;
        self.untagged(rest)
    }

    /// Waits up to `time` for the next untagged response during IDLE.
    pub fn idle_next_within(&mut self, time: Duration) -> Result<Option<Untagged>> {
        let hears = !self.early.is_empty() || self.wire.wait_for_line(time)?;
        if hears { self.idle_next().map(Some) } else { Ok(None) }
    }

    /// Ends IDLE. The reply includes all untagged responses that were still unread.
    pub fn idle_end(&mut self, tag: &str) -> Result<Reply> {
        self.wire.send(b"DONE\r\n")?;
        let mut early: Vec<Untagged> = std::mem::take(&mut self.early).into_iter().rev().collect();
        let mut reply = self.answer(tag)?;
        early.append(&mut reply.untagged);
        Ok(Reply { untagged: early, ..reply })
    }

    pub fn logout(mut self) -> Result<()> {
        self.command("LOGOUT").map(drop)
    }
}

/// Parses the UIDVALIDITY from the first word and the UID from the word at index `at`.
fn parse_uidplus(words: &[&str], at: usize) -> Option<UidPlusId> {
    Some((words.first()?.parse().ok()?, words.get(at)?.parse().ok()?))
}

/// Encodes text as a quoted string. The text must not require a literal.
pub fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

fn literal_at_end(line: &[u8]) -> Option<usize> {
    let inside = line.strip_suffix(b"}")?;
    let open = inside.iter().rposition(|byte| *byte == b'{')?;
    std::str::from_utf8(inside.get(open + 1..)?).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn the_frozen_state_lasts_until_the_server_clears_it() {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let address = listener.local_addr().expect("bound");
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().expect("a client");
            let output = "* OK ready\r\n* OK [ALERT] Buy more disks\r\nt1 OK done\r\n* OK [ALERT] Read-only for now: x\r\n\
                        t2 OK done\r\n* OK Still here\r\nt3 OK done\r\n* OK Read-only no more: x\r\nt4 OK done\r\n";
            stream.write_all(output.as_bytes()).expect("taken");
            stream
        });
        let mut client = Imap::connect(address, Duration::from_secs(10)).expect("a greeting");
        let marked = [1, 2, 3, 4].map(|_| {
            client.command("NOOP").expect("an answer");
            client.is_frozen()
        });
        assert_eq!(marked, [false, true, true, false]);
        drop(server.join());
    }
}
