//! The IMAP session (RFC 3501, RFC 9051), with the extensions listed in `login`. Each family of commands has
//! its own module, as in `codec::imap`.
//!
//! Invariants:
//! - Commands run one at a time in arrival order, so pipelining never changes the meaning of a response.
//! - `Selected::held`, the held view, is exactly the mailbox as the client knows it. Updates are the
//!   difference between that view and the latest, and are sent only when RFC 3501 §5.5 and §7.4.1 allow.
//! - If the outcome of a change is unknown, the session disconnects instead of answering OK or NO (L-CM2).
//! - An idle session holds little more than the user name and two shared views. Command state is freed when
//!   the command ends.
//!
//! If the selected mailbox is deleted or gets a new UIDVALIDITY, the session ends with BYE (RFC 2180 §3.3).
//! The session's own DELETE is an exception.

mod access;
mod append;
pub mod boundary;
mod catenate;
mod completion;
mod context;
mod copy;
pub mod criteria;
mod dispatch;
pub mod effort;
mod enable;
mod esearch;
mod export;
mod export_extensions;
mod fetch;
mod fetch_binary;
mod fetch_line;
mod fetch_marks;
mod filter;
mod follow_up;
#[doc(hidden)]
pub mod fuzz;
mod idle;
mod list;
mod login;
mod mailbox;
mod metadata;
mod modseq;
mod multi_search;
mod notify;
mod origin;
mod out;
pub(crate) mod prefetch;
mod progress;
mod quota;
mod search;
mod select;
mod selected;
mod shared;
mod sort;
mod store;
mod tagged;
mod updates;

use std::sync::Arc;
use std::time::{Duration, Instant};

use account::access::{Guest, Purpose, Sharing};
use account::{MailboxView, Request, Snapshot};
use codec::imap::command::BadCommand;
use codec::imap::framer::Limits;
use codec::imap::{Body, Code, Command, Encoder, Frame, Framer, MailboxNaming, Status, Tag, WireMailbox};
use model::rights::Identifier;
use model::{MailboxName, SiteId};

pub use access::AnyoneReach;
pub use enable::Modes;
use shared::SharedSelection;
use tagged::{AfterReply, TaggedReply, bad, client_bug, no, ok, result_of};

use crate::export::SessionExport;
use crate::{
    BackendRequest, CloseReason, CommandTally, Connection, FinishedCommand, GuestLogin, Input, LoggedIn,
    Output, Session, SessionActivity, Ticket, Timeouts,
};
use modseq::TranslatedModSeq;
use out::OutputQueue;
use selected::Selected;
use updates::UpdateMode;

/// Reading pauses when this many input bytes are buffered. Larger than the default line limit.
const INPUT_HIGH: usize = 128 * 1024;
/// Free output capacity needed to start a command. Most responses fit in it.
const COMMAND_RESERVE: usize = 64 * 1024;
/// Consecutive bad commands after which the client is disconnected.
const BAD_BEFORE_LOGIN_MAX: u32 = 3;
const BAD_AFTER_LOGIN_MAX: u32 = 20;
/// Maximum commands before login, so that an unauthenticated client cannot keep the connection busy.
const COMMANDS_BEFORE_LOGIN_MAX: u32 = 100;
/// Keepalive interval during IDLE. Many NATs drop an idle connection after five minutes.
const KEEPALIVE: Duration = Duration::from_secs(120);

/// The alert that marks later responses as possibly stale. RFC 3501 §7.1: an ALERT "MUST be presented to the
/// user".
pub const FROZEN: &str = "Read-only for now: what you see may be out of date, and cannot be changed";
/// The notice sent when the site regains quorum.
pub const THAWED: &str = "Read-only no more: what you see is the latest again";

/// Settings for an IMAP session.
#[derive(Clone, Debug)]
pub struct Options {
    pub timeouts: Timeouts,
    /// Maximum size of a message in APPEND.
    pub append_bytes_max: u64,
    /// Longest command line after login, without its literals.
    pub line_bytes_max: usize,
    /// Longest literal after login, other than an APPEND message.
    pub literal_bytes_max: usize,
    /// Failed logins after which the connection is closed.
    pub login_failures_max: u32,
    pub anyone: AnyoneReach,
    /// This site's ID, if accounts are replicated to other sites.
    pub site: Option<SiteId>,
    /// The wire format of mailbox names. ENABLE can switch the encoding to UTF-8.
    pub names: MailboxNaming,
    /// The namespaces of other accounts, or `None` if there are none.
    pub sharing: Option<Arc<Sharing>>,
    /// True if this node accepts no changes.
    pub reads_only: bool,
    /// The ManageSieve URL to advertise, if users may run scripts on IMAP events (RFC 6785).
    pub sieve_url: Option<Arc<str>>,
    pub thread_rule: account::ThreadRule,
    pub workarounds: Workarounds,
    pub run_long: effort::RunLong,
}

/// Departures from the RFCs for the sake of certain clients.
#[derive(Clone, Copy, Debug, Default)]
pub struct Workarounds {
    /// Announces new mail only in response to the commands that poll for it or add it.
    pub delays_new_mail: bool,
    /// Marks the names that are not mailboxes with `\Noselect` in LSUB.
    pub lsub_flags: bool,
}

/// An IMAP session.
pub struct Imap {
    connection: Connection,
    options: Options,
    /// The session's start as monotonic time and Unix seconds, for searches by age.
    started: (Instant, i64),
    now: Instant,
    tls: bool,
    framer: Framer,
    out: OutputQueue,
    user: Option<Box<User>>,
    running: Option<Box<RunningCommand>>,
    /// Set while `running` is a follow-up instead of a command of the client.
    interrupted: Option<Box<follow_up::Interrupted>>,
    /// The backend request that the running command is waiting for.
    waiting: Option<Ticket>,
    /// When the client last sent input or read output.
    last_activity: Instant,
    bad_commands: u32,
    tally: CommandTally,
    login_failures: u32,
    commands_before_login: u32,
    effort: effort::Effort,
    hung_up: bool,
    stopping: bool,
    /// True while the session is moving to another node. No new command is started.
    is_moving: bool,
    ended: bool,
    /// In a shared-mailbox session, the user whose own session is sending the commands.
    visitor: Option<String>,
}

/// Session state that exists only after login.
struct User {
    name: String,
    snapshot: Arc<Snapshot>,
    selected: Option<Box<Selected>>,
    /// Whether CONDSTORE is enabled (RFC 7162 §3.1). `qresync` adds VANISHED (RFC 7162 §3.2).
    condstore: bool,
    qresync: bool,
    modes: Modes,
    is_compressed: bool,
    notify: Option<Box<notify::Notify>>,
    translated: Option<TranslatedModSeq>,
    /// Set if the session acts for a guest instead of the account's own user.
    guest: Option<Box<Guest>>,
    /// The mailbox that is selected in another account.
    shared_selection: Option<Box<SharedSelection>>,
    spare: Option<Box<shared::status::SpareSession>>,
}

impl User {
    /// Replaces the snapshot, filtering it for a guest.
    fn set_snapshot(&mut self, snapshot: &Arc<Snapshot>) {
        self.snapshot = match &mut self.guest {
            Some(guest) => guest.restrict(snapshot),
            None => Arc::clone(snapshot),
        };
    }

    fn new(name: String, snapshot: Arc<Snapshot>) -> Self {
        Self {
            name,
            snapshot,
            selected: None,
            condstore: false,
            qresync: false,
            modes: Modes::default(),
            is_compressed: false,
            notify: None,
            translated: None,
            guest: None,
            shared_selection: None,
            spare: None,
        }
    }
}

/// The command in progress.
struct RunningCommand {
    tag: Tag,
    name: &'static str,
    what: CommandState,
}

/// The state of the command in progress.
enum CommandState {
    Login,
    /// The session is being handed over to the node that owns the account.
    HandOver,
    Sasl(login::Sasl),
    /// The driver is performing the TLS handshake.
    Handshake,
    /// Waiting for the reply to an account request.
    Account(OnReply),
    AddingSeen(Box<shared::guest::AddingSeen>),
    /// NOTIFY waits until this time for the first STATUS responses of other accounts.
    StartingWatchers(Instant),
    Append(Box<append::Append>),
    Idle(idle::Idle),
    Fetch(Box<fetch::Fetch>),
    Search(Box<search::Search>),
    Sort(Box<sort::SortState>),
    /// The command was forwarded to a shared-mailbox session.
    Forwarded(Box<shared::ForwardedCommand>),
    Transfer(Box<shared::copy::SharedCopy>),
}

/// How to continue a command when the account replies.
enum OnReply {
    /// NOOP or CHECK: send pending updates.
    SendUpdates,
    /// Run `body`, now that `reported`, a mod-sequence from another site, is translated.
    Translated {
        reported: u64,
        body: Box<Body>,
    },
    Select(select::PendingSelect),
    Notify(codec::imap::notify::NotifySet),
    MultiSearch(Box<multi_search::MultiSearch>),
    Status(mailbox::PendingStatus),
    List(Box<list::PendingList>),
    Metadata(Box<metadata::MetadataQuery>),
    Rights(Box<access::AclQuery>),
    Quota(quota::QuotaQuery),
    Create,
    Delete(MailboxName),
    /// Respond OK with this text.
    RespondOk(&'static str),
    Store(store::PendingStore),
    Copy {
        uid: bool,
    },
    Move {
        uid: bool,
    },
    /// Complete SETACL or DELETEACL.
    Granted {
        mailbox: MailboxName,
        identifier: Identifier,
        done: &'static str,
    },
    /// Complete a MOVE to another account, after expunging the source messages.
    Moved {
        uid: bool,
        code: Option<Code>,
    },
    Expunge {
        uid: bool,
    },
    Close,
    Append,
    Replace {
        uid: bool,
    },
}

/// How far a command has come without failing.
enum Step {
    Running(CommandState),
    /// The command has completed with this tagged OK.
    Done(TaggedReply),
}

/// The result of starting a command. The error is a tagged NO or BAD.
type StartResult = Result<Step, TaggedReply>;

impl Imap {
    /// Creates a session and queues its greeting. `now_unix_s` is the wall-clock time at `now`.
    pub fn new(connection: Connection, options: Options, now: Instant, now_unix_s: i64) -> Self {
        let mut imap = Self::without_greeting(connection, options, now, now_unix_s);
        let code = Code::Capability(imap.capabilities());
        let text = imap.connection.greeting_text("ready");
        imap.untagged(Status::Ok, Some(&code), &text);
        imap
    }

    /// Creates a session for a client that authenticated on another node, and responds to its pending login.
    pub fn handed_over(
        connection: Connection,
        options: Options,
        now: Instant,
        now_unix_s: i64,
        logged_in: LoggedIn,
        tag: &Tag,
    ) -> Self {
        let mut imap = Self::without_greeting(connection, options, now, now_unix_s);
        imap.logged_in(tag, logged_in);
        imap
    }

    /// Creates a session for a client that has had its greeting, as after UNAUTHENTICATE.
    pub fn without_greeting(connection: Connection, options: Options, now: Instant, now_unix_s: i64) -> Self {
        Self {
            tls: connection.tls,
            connection,
            options,
            started: (now, now_unix_s),
            now,
            framer: Framer::new(Limits::BEFORE_LOGIN),
            out: OutputQueue::default(),
            user: None,
            running: None,
            interrupted: None,
            waiting: None,
            last_activity: now,
            bad_commands: 0,
            tally: CommandTally::default(),
            login_failures: 0,
            commands_before_login: 0,
            effort: effort::Effort::default(),
            hung_up: false,
            stopping: false,
            is_moving: false,
            ended: false,
            visitor: None,
        }
    }

    /// Creates a shared-mailbox session. The peer is another session, which expects only responses to its
    /// commands.
    pub fn for_guest(
        connection: Connection,
        options: Options,
        now: Instant,
        now_unix_s: i64,
        logged_in: LoggedIn,
        visitor: GuestLogin,
    ) -> Self {
        // The client's own session limits APPEND sizes, and copied messages have already been accepted once.
        let limits = Limits { append_bytes_max: u64::MAX, ..login::limits(&options) };
        let mut imap = Self::without_greeting(connection, options, now, now_unix_s);
        imap.framer.set_limits(limits);
        imap.visitor = Some(visitor.who.user.clone());

        let LoggedIn { user: name, snapshot, final_data: _ } = logged_in;
        let mut user = User::new(name, Arc::clone(&snapshot));
        let GuestLogin { who, root, subscribed, condstore, qresync, modes } = visitor;
        user.condstore = condstore;
        user.qresync = qresync;

        // Without a root, the account's own user arrives through another account, and sees every mailbox.
        let sharing = imap.options.sharing.clone().unwrap_or_default();
        let purpose = if modes.has(Modes::DELIVERY) { Purpose::Delivery } else { Purpose::Client };
        user.guest =
            root.map(|root| Box::new(Guest::new(&sharing, who, purpose, &user.name, root, subscribed)));
        user.set_snapshot(&snapshot);

        imap.user = Some(Box::new(user));
        imap.set_modes(modes);
        imap
    }

    fn untagged(&mut self, status: Status, code: Option<&Code>, text: &str) {
        Encoder::new(self.out.text(), self.options.names).untagged(status, code, text);
    }

    fn encoder(&mut self) -> Encoder<'_> {
        Encoder::new(self.out.text(), self.options.names)
    }

    fn unix_s(&self) -> i64 {
        let passed = self.now.saturating_duration_since(self.started.0).as_secs();
        self.started.1.saturating_add(i64::try_from(passed).unwrap_or(i64::MAX))
    }

    fn selected(&mut self) -> Option<&mut Selected> {
        self.user.as_mut()?.selected.as_deref_mut()
    }

    /// The latest view of the selected mailbox. `None` if none is selected, or it was deleted or renumbered.
    fn latest(&self) -> Option<Arc<MailboxView>> {
        let user = self.user.as_ref()?;
        let selected = user.selected.as_ref()?;
        selected.find(&user.snapshot).map(|(_, view)| Arc::clone(view))
    }

    fn request(&mut self, request: BackendRequest) {
        debug_assert!(self.waiting.is_none(), "a backend request is already pending");
        self.waiting = Some(self.out.request(request));
    }

    fn request_account(&mut self, request: impl Into<Request>, then: OnReply) -> StartResult {
        let request = request.into();
        let state = self.awaiting(&request, then);
        self.request(BackendRequest::Account(self.authorize(request)?));
        Ok(Step::Running(state))
    }

    /// Stores the snapshot unless it is older than the current one. Changes are reported to the client later.
    fn update_snapshot(&mut self, snapshot: Arc<Snapshot>) {
        if let Some(user) = self.user.as_mut().filter(|user| snapshot.lsn >= user.snapshot.lsn) {
            user.set_snapshot(&snapshot);
        }
    }

    /// Performs one step. Returns `false` if there is nothing to do until the next event.
    fn step(&mut self) -> bool {
        if self.waiting.is_some() {
            self.end_shared_idle();
            return false;
        }
        if (self.running.is_none() || self.is_idling()) && self.follow_up_step() {
            return true;
        }

        let Some(running) = self.running.take() else { return self.next_command() };
        let RunningCommand { tag, name, what } = *running;
        match what {
            CommandState::Sasl(sasl) => self.sasl_line(tag, name, sasl),
            CommandState::Idle(idle) => self.idle_line(tag, name, idle),
            CommandState::Append(append) => self.append_octets(tag, name, append),
            CommandState::Fetch(fetch) => self.fetch_step(tag, name, fetch),
            CommandState::Search(search) => self.search_step(tag, name, search),
            CommandState::Sort(arrange) => self.sort_step(tag, name, arrange),
            CommandState::Forwarded(forwarded) => self.forward_step(tag, name, forwarded),
            CommandState::Transfer(transfer) => self.transfer_step(tag, name, transfer),
            CommandState::StartingWatchers(until) => self.starting_watchers_step(tag, name, until),
            CommandState::Login
            | CommandState::HandOver
            | CommandState::Handshake
            | CommandState::AddingSeen(_)
            | CommandState::Account(_) => {
                self.suspend(tag, name, what);
                false
            }
        }
    }

    /// Saves the state of a command that has not finished.
    fn suspend(&mut self, tag: Tag, name: &'static str, what: CommandState) {
        self.running = Some(Box::new(RunningCommand { tag, name, what }));
    }

    /// Whether new commands must wait for the move to another node. Not so if the client has hung up.
    fn is_paused(&self) -> bool {
        self.is_moving && !self.hung_up
    }

    /// Starts the next command, if one is buffered and may run. Returns whether it made progress.
    fn next_command(&mut self) -> bool {
        if self.stopping {
            self.close_for_shutdown();
            return false;
        }
        if self.is_paused() && self.framer.is_between_commands() {
            // A watcher or a spare cannot be exported. Its client's session starts another at the new owner.
            if (self.visitor.is_some() && self.may_push()) || self.has_mode(Modes::POLLING) {
                self.end(CloseReason::Moved);
            }
            return false;
        }
        if self.close_if_mailbox_gone() {
            return false;
        }
        if !self.out.has_capacity(COMMAND_RESERVE) {
            return false;
        }

        match self.next_command_frame() {
            Some(frame) => self.exert(|this| this.frame(frame)),
            None => {
                if self.hung_up {
                    self.end(CloseReason::ClientHungUp);
                    return false;
                }
                self.push_between_commands();
                return self.has_follow_up();
            }
        }
        true
    }

    fn frame(&mut self, frame: Frame) {
        match frame {
            Frame::Command(Ok(command)) => self.begin(command),
            Frame::Command(Err(error)) => self.bad_command(&error),
            // A forwarding session sends literals without waiting for a continuation request.
            Frame::NeedContinuation if self.visitor.is_some() => {}
            Frame::NeedContinuation => self.encoder().continuation("OK"),
            Frame::AppendStart(command) => self.append_start(command),
            Frame::Fatal(error) => {
                self.bad_command(&error);
                if !self.ended {
                    self.bye(None, "Too much input", CloseReason::Misbehaved(error.message));
                }
            }
            // The framer produces these only at the request of a running command.
            Frame::LiteralChunk(_) | Frame::AppendNext(_) | Frame::LiteralEnd(_) | Frame::Line(_) => {
                self.fail("unexpected frame between commands".to_owned());
            }
        }
    }

    fn begin(&mut self, command: Command) {
        let Command { tag, body } = command;
        let name = dispatch::name_of(&body);
        let moment = dispatch::sync_mode_of(&body);
        self.tally.begin(name);

        let started = match self.check_uid_only(&body).and_then(|()| self.route(&body)) {
            Ok(Some(host)) => self.forward(&tag, host, body),
            Ok(None) => self.dispatch(body),
            Err(ending) => Err(ending),
        };
        self.proceed(tag, name, started, moment);

        // Any command that parses resets the count, whatever its result.
        self.bad_commands = 0;
        if self.user.is_none() && !self.ended {
            self.commands_before_login += 1;
            if self.commands_before_login >= COMMANDS_BEFORE_LOGIN_MAX {
                self.bye(
                    None,
                    "Too many commands without a login",
                    CloseReason::Misbehaved("no login".to_owned()),
                );
            }
        }
    }

    /// Suspends a command that is still running, and completes any other.
    fn proceed(&mut self, tag: Tag, name: &'static str, started: StartResult, moment: UpdateMode) {
        match started {
            Ok(Step::Running(what)) => self.suspend(tag, name, what),
            Ok(Step::Done(ending)) => self.finish(&tag, ending, moment),
            Err(ending) => {
                debug_assert!(matches!(ending.status, Status::No | Status::Bad), "an error is NO or BAD");
                self.finish(&tag, ending, moment);
            }
        }
    }

    /// Completes the running command: sends the updates that `moment` allows, then the tagged response.
    fn finish(&mut self, tag: &Tag, ending: TaggedReply, moment: UpdateMode) {
        self.running = None;
        if self.interrupted.is_some() {
            return;
        }
        self.sync(moment);
        if self.has_follow_up() {
            self.interrupted = Some(Box::new(follow_up::Interrupted::Reply(tag.clone(), ending)));
        } else {
            self.reply(tag, ending);
        }
    }

    fn reply(&mut self, tag: &Tag, ending: TaggedReply) {
        if !matches!(ending.after, AfterReply::LogOut) {
            self.push_events();
        }
        self.tally.end(result_of(ending.status));
        self.encoder().tagged(tag, ending.status, ending.code.as_ref(), &ending.text);
        match ending.after {
            AfterReply::NextCommand => {}
            AfterReply::StartTls => self.hand_over_to_tls(tag),
            AfterReply::Switch(switch) => self.switch(switch),
            AfterReply::LogOut => self.end(CloseReason::LoggedOut),
        }
        if self.user.is_none() && self.login_failures >= self.options.login_failures_max {
            self.bye(
                None,
                "Too many failed logins",
                CloseReason::Misbehaved("too many failed logins".to_owned()),
            );
        }
    }

    fn bad_command(&mut self, error: &BadCommand) {
        self.tally.begin("unknown");
        self.tally.end("bad");
        self.encoder().bad(error);
        self.bad_commands += 1;
        let limit = if self.user.is_some() { BAD_AFTER_LOGIN_MAX } else { BAD_BEFORE_LOGIN_MAX };
        if self.bad_commands >= limit {
            self.bye(
                None,
                "Too many bad commands",
                CloseReason::Misbehaved("too many bad commands".to_owned()),
            );
        }
    }

    /// Disconnects after a change with an unknown outcome, because either OK or NO could be wrong (L-CM2).
    fn unknown_outcome(&mut self) {
        self.bye(
            Some(&Code::Unavailable),
            "The last change may or may not be done, look again",
            CloseReason::UnknownFate,
        );
    }

    /// Closes the connection after an internal error. Sends nothing, because no response is sure to be
    /// correct.
    fn fail(&mut self, why: String) {
        self.end(CloseReason::Failed(why));
    }

    fn bye(&mut self, code: Option<&Code>, text: &str, why: CloseReason) {
        self.untagged(Status::Bye, code, text);
        self.end(why);
    }

    fn end(&mut self, why: CloseReason) {
        self.out.close(why);
        self.running = None;
        self.waiting = None;
        self.ended = true;
    }

    /// Decodes a mailbox name from the client, or returns the NO response.
    fn name(&self, mailbox: &WireMailbox) -> Result<MailboxName, TaggedReply> {
        let name = mailbox.name(self.options.names).map_err(|error| no(Code::Cannot, error.to_string()))?;
        let short = self.options.sharing.as_ref().and_then(|sharing| sharing.short_inbox_name(&name));
        let is_personal =
            self.user.as_ref().is_some_and(|user| user.guest.is_none() && self.host_of(&name).is_none());
        Ok(short.filter(|_| !is_personal).unwrap_or(name))
    }
}

impl Session for Imap {
    fn handle(&mut self, now: Instant, input: Input<'_>) {
        self.now = now;
        if matches!(input, Input::Drained) {
            self.out.drained();
        }
        if self.ended {
            if matches!(input, Input::Expired) {
                self.out.discard();
            }
            return;
        }

        match input {
            Input::Received([]) => self.hung_up = true,
            Input::Received(bytes) => {
                self.last_activity = now;
                self.framer.push(bytes);
            }
            // Sending keepalives during IDLE does not show that the client is alive.
            Input::Drained if self.is_idling() => {}
            Input::Drained => self.last_activity = now,
            Input::TlsStarted => self.tls_started(),
            Input::Answered(ticket, answer) => {
                if self.waiting == Some(ticket) {
                    self.waiting = None;
                    self.last_activity = now;
                    self.exert(|this| this.answered(answer));
                } else {
                    self.watcher_answered(ticket, &answer);
                    self.unsolicited_reply(ticket, &answer);
                }
            }
            Input::Changed(snapshot) => self.changed(snapshot),
            Input::Expired => self.expired(),
            Input::Stopping => self.stopping = true,
            Input::HandoverStarted => {
                self.is_moving = true;
                self.update_watchers();
            }
            Input::HandoverCancelled => self.is_moving = false,
            Input::Frozen => self.freeze(),
            Input::Thawed => self.untagged(Status::Ok, None, THAWED),
            Input::Kicked(reason) => self.kicked(reason),
        }

        self.pump();
    }

    fn poll(&mut self) -> Option<Output> {
        if let Some(output) = self.out.poll() {
            return Some(output);
        }
        // The queue has nothing to emit, so try to produce more output.
        self.pump();
        let output = self.out.poll();
        if output.is_none() {
            self.out.mark_boundary(!self.is_mid_response());
        }
        output
    }

    fn deadline(&self) -> Option<Instant> {
        self.next_deadline()
    }

    fn wants_input(&self) -> bool {
        // Further input belongs to the TLS handshake or to another node.
        let not_ours = self
            .running
            .as_ref()
            .is_some_and(|running| matches!(running.what, CommandState::Handshake | CommandState::HandOver));
        let not_ours = not_ours || self.is_moving && self.is_at_boundary();
        // The buffer must exceed the longest line, or that line would be neither completed nor refused.
        let buffered_max = INPUT_HIGH.max(self.options.line_bytes_max.saturating_mul(2));
        !self.ended && !self.hung_up && !not_ours && self.framer.buffered_len() < buffered_max
    }

    fn export(&self, now: Instant) -> Option<SessionExport> {
        self.encode_export(now)
    }

    fn take_finished(&mut self) -> Option<FinishedCommand> {
        self.tally.take()
    }

    fn activity(&self) -> SessionActivity {
        let user = self.user.as_ref();
        SessionActivity {
            user: user.map(|user| match &self.visitor {
                // Distinguish this session from those of the account's own user.
                Some(visitor) => format!("{visitor} at {}", user.name),
                None => user.name.clone(),
            }),
            command: self.running.as_ref().map_or("waiting", |running| running.name),
            mailbox: user.and_then(|user| {
                let selection = || user.shared_selection.as_ref().map(|selection| selection.mailbox.clone());
                let own = |selected: &Selected| match &user.guest {
                    // Show the mailbox's name within this account.
                    Some(guest) => {
                        guest.local_name(&selected.name).map_or_else(String::new, |name| name.to_string())
                    }
                    None => selected.name.to_string(),
                };
                user.selected.as_deref().map(own).or_else(selection)
            }),
        }
    }
}
