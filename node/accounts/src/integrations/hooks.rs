//! Calls the hooks in `lua.script` from async code.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use auth::Unavailable;
use auth::authenticator::LoginHook;
use lua::{Script, ScriptError};
use serde_json::{Value, json};
use tokio::sync::{Semaphore, mpsc};

/// Concurrent calls for logins, and for deliveries. One more interpreter is left for events.
const LOGINS_MAX: usize = 3;
const DELIVERIES_MAX: usize = 4;
const EVENTS_MAX: usize = 50_000;
/// How soon a new `on_event` gets events.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

pub struct Hooks {
    script: Arc<Script>,
    timeout: Duration,
    logins: Arc<Semaphore>,
    deliveries: Arc<Semaphore>,
    events: mpsc::Sender<Value>,
    wants_events: AtomicBool,
    is_dropping: AtomicBool,
}

impl Hooks {
    pub fn start(script: Script, timeout: Duration, jobs: &jobs::Runner) -> Result<Arc<Self>, ScriptError> {
        let (events, receiver) = mpsc::channel(EVENTS_MAX);
        let wants_events = script.defines("on_event")?.into();
        let [logins, deliveries] = [LOGINS_MAX, DELIVERIES_MAX].map(|count| Arc::new(Semaphore::new(count)));
        let hooks = Arc::new(Self {
            script: Arc::new(script),
            timeout,
            logins,
            deliveries,
            events,
            wants_events,
            is_dropping: false.into(),
        });

        jobs.keep("run the Lua hook for events".into(), Arc::clone(&hooks).run_events(receiver));
        Ok(hooks)
    }

    pub fn login_hook(self: Arc<Self>) -> LoginHook {
        Box::new(move |record, client| {
            let hooks = Arc::clone(&self);
            let user = record.user.to_string();
            let login = json!({ "user": user, "service": client.service, "remote": client.remote, "tls": client.tls });
            Box::pin(async move {
                match hooks.run(&hooks.logins, move |script| script.call("on_login", &login)).await? {
                    [Value::Null, Value::Null] | [Value::Bool(true), _] => Ok(true),
                    [Value::Bool(false), reason] => {
                        tracing::info!(user, reason = reason.as_str(), "on_login refused the login");
                        Ok(false)
                    }
                    _ => Err(Unavailable("on_login must return true, false or nothing".to_owned())),
                }
            })
        })
    }

    pub async fn on_deliver(&self, message: Value) -> Result<[Value; 2], Unavailable> {
        self.run(&self.deliveries, move |script| script.call("on_deliver", &message)).await
    }

    pub fn wants_events(&self) -> bool {
        self.wants_events.load(Ordering::Relaxed)
    }

    /// Queues an event without waiting.
    pub fn on_event(&self, event: Value) {
        if self.events.try_send(event).is_err() && !self.is_dropping.swap(true, Ordering::Relaxed) {
            tracing::warn!("on_event is too slow, so events are being dropped");
        }
    }

    async fn run_events(self: Arc<Self>, mut events: mpsc::Receiver<Value>) {
        let slot = Arc::new(Semaphore::new(1));
        loop {
            if let Ok(Some(event)) = tokio::time::timeout(RECHECK_INTERVAL, events.recv()).await {
                if let Err(error) = self.run(&slot, move |script| script.call("on_event", &event)).await {
                    tracing::warn!(%error, "on_event failed, and the event is dropped");
                }
            } else if let Ok(is_defined) = self.run(&slot, |script| script.defines("on_event")).await {
                self.wants_events.store(is_defined, Ordering::Relaxed);
                self.is_dropping.store(false, Ordering::Relaxed);
            }
        }
    }

    /// Lua's own time limit cannot interrupt a library function, so the wait has a limit too.
    async fn run<T: Send + 'static>(
        &self,
        slots: &Arc<Semaphore>,
        work: impl FnOnce(&Script) -> Result<T, ScriptError> + Send + 'static,
    ) -> Result<T, Unavailable> {
        let call = async {
            let slot = Arc::clone(slots).acquire_owned().await;
            let script = Arc::clone(&self.script);
            tokio::task::spawn_blocking(move || (work(&script), slot).0).await
        };
        match tokio::time::timeout(self.timeout * 2, call).await {
            Ok(Ok(result)) => Ok(result?),
            Ok(Err(_)) | Err(_) => {
                Err(Unavailable("lua.script did not answer within twice lua.timeout".to_owned()))
            }
        }
    }
}
