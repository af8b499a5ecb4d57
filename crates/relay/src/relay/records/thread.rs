//! The thread that has the keepers' sockets and all records. It only exists after an upgrade.

use super::host::{LinkHost, RecordHost};
use super::keepers::{Command, KeeperStage, Keepers};
use super::link::{KeeperLink, LinkCommand};
use crate::lossless_queue;
use crate::relay::keeper::KeeperSettings;
use crate::relay::keeper::messages::ToKeeper;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Dropping it ends the keepers at once, and waits until their connections are logged.
#[derive(Debug)]
pub struct RecordThread {
    keepers: Keepers,
    thread: Option<JoinHandle<()>>,
}

type Links = Mutex<BTreeMap<u32, mpsc::UnboundedSender<LinkCommand>>>;

impl Keepers {
    /// Starts to serve the keepers. Fails if the system has no thread or no descriptors.
    pub fn start(&self, parts: RecordHost, settings: KeeperSettings) -> io::Result<RecordThread> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let (sender, commands) = lossless_queue();
        let host = Arc::new(LinkHost::new(parts, self.clone()));
        let serve = move || runtime.block_on(host.serve(commands, settings));
        let thread = std::thread::Builder::new().name("tidegate-records".into()).spawn(serve)?;
        self.0.commands.get_or_init(|| sender);
        Ok(RecordThread { keepers: self.clone(), thread: Some(thread) })
    }
}

impl Drop for RecordThread {
    fn drop(&mut self) {
        self.keepers.send(Command::Stop);
        // A panic has been reported already.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl LinkHost {
    async fn serve(
        self: Arc<Self>,
        commands: mpsc::UnboundedReceiver<Command>,
        settings: KeeperSettings,
    ) {
        let (links, registry) = (Links::default(), &self.parts.slot.registry);
        let wake = registry.reactor().follow_wakeups(|key| {
            let keeper = registry.get(key).and_then(|connection| connection.origin().keeper);
            if let Some(link) = keeper.and_then(|keeper| links.lock().get(&keeper).cloned()) {
                link.send(LinkCommand::Woken(key)).ok();
            }
        });
        tokio::select! {
            // An order goes to its keeper before the question that is to confirm it.
            biased;
            Err(error) = wake => tidegate_runtime::error!(%error, "cannot serve the old processes"),
            () = self.follow(commands, &links, settings) => {}
        }
    }

    /// Gives each keeper its part of `drain.rate`, beside so many further processes.
    fn shared(&self, settings: &KeeperSettings, further: usize) -> KeeperSettings {
        let sharers = u32::try_from(self.keepers.all().len() + further).unwrap_or(u32::MAX);
        KeeperSettings { drain_rate: settings.drain_rate / sharers.max(1), ..settings.clone() }
    }

    async fn follow(
        self: &Arc<Self>,
        mut commands: mpsc::UnboundedReceiver<Command>,
        links: &Links,
        mut settings: KeeperSettings,
    ) {
        let mut tasks = JoinSet::new();
        let tell_all = |command: LinkCommand| {
            links.lock().retain(|_, link| link.send(command.clone()).is_ok());
        };
        while let Some(command) = commands.recv().await {
            match command {
                Command::Link(number, socket) => {
                    match KeeperLink::new(self, number, socket, &self.shared(&settings, 0)) {
                        Ok(link) => {
                            links.lock().insert(number, link.commands());
                            tasks.spawn(link.run());
                        }
                        Err(error) => {
                            tidegate_runtime::error!(%error, "cannot serve an old process, which closes its clients");
                            self.remove(number);
                        }
                    }
                }
                Command::Forget { below } => {
                    let unlinked = self
                        .keepers
                        .all()
                        .into_iter()
                        .filter(|one| one.stage == KeeperStage::Unlinked);
                    unlinked
                        .map(|one| one.info.number)
                        .filter(|number| *number < below)
                        .for_each(|number| self.remove(number));
                }
                Command::Configure(changed) => {
                    settings = changed;
                    tell_all(LinkCommand::Send(ToKeeper::Settings(self.shared(&settings, 0))));
                }
                Command::Ask { number, with_traffic } => {
                    tell_all(LinkCommand::Send(ToKeeper::Ask { number, with_traffic }));
                }
                Command::PassOn(reply) => {
                    // The next process may be of a release that serves none, nor this one.
                    tell_all(LinkCommand::Send(ToKeeper::Settings(self.shared(&settings, 1))));
                    tell_all(LinkCommand::PassOn);
                    let sockets: BTreeMap<_, _> =
                        tasks.join_all().await.into_iter().flatten().collect();
                    return drop(reply.send(sockets.into_iter().collect()));
                }
                Command::Stop => {
                    tell_all(LinkCommand::Stop);
                    return drop(tasks.join_all().await);
                }
            }
        }
    }
}
