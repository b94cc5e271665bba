//! Brings the logs of tasks from the nodes that have them to whoever reads: a subscription goes
//! down the nodes' sessions, lines come back on streams of their own.

mod cursor;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use prost::Message as _;
use shoal_core::store::Store;
use shoal_proto::NodeId;
use shoal_proto::v1::manager_message::Message;
use shoal_proto::v1::{LogEntry, LogOptions, LogSubscription, ManagerMessage};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, watch};

pub(crate) use cursor::{Place, Progress};

/// Entries on their way to one reader; a node's stream waits when there are more.
const BACKLOG: usize = 256;
/// And their bytes, of each node: as many as the longest message has.
const BACKLOG_BYTES: u32 = 4 << 20;

/// A line as the cluster knows where it comes from, whatever the node says; none when it is no task of that node's. Of one
/// that the cluster has forgotten a node may tell when it has others of that service, or had them lately.
pub(crate) fn own_line(store: &Store, node: NodeId, mut entry: LogEntry) -> Option<LogEntry> {
    entry.node_id = node.to_string();
    match entry.task_id.parse().ok().and_then(|task| store.task(task)) {
        Some(task) if task.node == Some(node) => {
            entry.service_name = task.service_name.to_string();
            entry.slot = task.slot.0;
            Some(entry)
        }
        Some(_) => None,
        None => {
            let mut known = store.node_tasks(node);
            known.any(|task| *task.service_name == *entry.service_name).then_some(entry)
        }
    }
}

/// Sessions that a subscription can be sent to, and subscriptions that lines can come for.
pub(crate) struct LogBroker {
    state: Mutex<State>,
    /// Changes with each session that begins.
    arrivals: watch::Sender<()>,
}

impl Default for LogBroker {
    fn default() -> Self {
        Self { state: Mutex::default(), arrivals: watch::channel(()).0 }
    }
}

#[derive(Default)]
struct State {
    sessions: BTreeMap<NodeId, mpsc::Sender<ManagerMessage>>,
    readers: BTreeMap<String, Reader>,
    number: u64,
}

/// A line, with the question that it answers and the room that it takes.
type Line = (String, LogEntry, OwnedSemaphorePermit);

/// Where a node's lines for a question go.
#[derive(Clone)]
pub(crate) struct Inlet {
    lines: mpsc::Sender<Line>,
    room: Arc<Semaphore>,
}

impl Inlet {
    /// Waits for room. None when the reader has gone.
    pub(crate) async fn send(&self, question: String, entry: LogEntry) -> Option<()> {
        let bytes = u32::try_from(entry.encoded_len()).unwrap_or(u32::MAX).min(BACKLOG_BYTES);
        let room = Arc::clone(&self.room).acquire_many_owned(bytes).await.ok()?;
        self.lines.send((question, entry, room)).await.ok()
    }
}

/// What comes to a reader.
pub(crate) enum Answer {
    /// A line, with the question that it answers.
    Line(String, LogEntry),
    /// Nothing more comes for that question, though there is more: its node was lost.
    Lost(String, NodeId),
}

struct Reader {
    /// Whose lines it waits for.
    node: NodeId,
    /// In which that node was asked.
    session: mpsc::Sender<ManagerMessage>,
    /// There is more as long as the node is there.
    follows: bool,
    lines: Inlet,
    /// Has room for one word on each question, however many lines wait.
    lost: mpsc::UnboundedSender<(String, NodeId)>,
}

impl Reader {
    fn lose(&self, question: &str) {
        // Who has gone needs to know nothing.
        let _ = self.lost.send((question.to_owned(), self.node));
    }
}

/// Ends a subscription, however its stream ends.
pub(crate) struct Finish<'a> {
    broker: &'a LogBroker,
    id: String,
    is_whole: bool,
}

impl Finish<'_> {
    /// The node has sent all that it has.
    pub(crate) fn complete(mut self) {
        self.is_whole = true;
    }
}

impl Drop for Finish<'_> {
    fn drop(&mut self) {
        let reader = self.broker.state().readers.remove(&self.id);
        if let Some(reader) = reader.filter(|reader| reader.follows || !self.is_whole) {
            reader.lose(&self.id);
        }
    }
}

/// For the lines, and for the questions that a node has not answered to the end.
type Senders = (mpsc::Sender<Line>, mpsc::UnboundedSender<(String, NodeId)>);

/// A reader's end. Dropping it tells the nodes to stop.
pub(crate) struct Subscription<'a> {
    broker: &'a LogBroker,
    lines: mpsc::Receiver<Line>,
    lost: mpsc::UnboundedReceiver<(String, NodeId)>,
    senders: Option<Senders>,
    /// Ids sent out, with the node of each.
    open: BTreeMap<String, NodeId>,
}

impl LogBroker {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add_session(&self, node: NodeId, sender: mpsc::Sender<ManagerMessage>) {
        self.state().sessions.insert(node, sender);
        self.arrivals.send_replace(());
    }

    /// Changes each time that a node is there again, or for the first time.
    pub(crate) fn arrivals(&self) -> watch::Receiver<()> {
        self.arrivals.subscribe()
    }

    /// What was asked in the session is lost; the node may be back already, in another.
    pub(crate) fn remove_session(&self, node: NodeId, sender: &mpsc::Sender<ManagerMessage>) {
        let mut state = self.state();
        if state.sessions.get(&node).is_some_and(|current| current.same_channel(sender)) {
            state.sessions.remove(&node);
        }
        state.readers.retain(|id, reader| {
            let is_over = reader.session.same_channel(sender);
            if is_over {
                reader.lose(id);
            }
            !is_over
        });
    }

    /// Where lines of a node for a subscription go; none when its reader has gone, or waits for
    /// another node's.
    pub(crate) fn reader(&self, id: &str, node: NodeId) -> Option<Inlet> {
        let state = self.state();
        let reader = state.readers.get(id).filter(|reader| reader.node == node)?;
        Some(reader.lines.clone())
    }

    /// No more lines of the subscription come when the answer is dropped.
    pub(crate) fn finish_when_dropped(&self, id: String) -> Finish<'_> {
        Finish { broker: self, id, is_whole: false }
    }

    pub(crate) fn subscribe(&self) -> Subscription<'_> {
        let (line_sender, lines) = mpsc::channel(BACKLOG);
        let (lost_sender, lost) = mpsc::unbounded_channel();
        let senders = Some((line_sender, lost_sender));
        Subscription { broker: self, lines, lost, senders, open: BTreeMap::new() }
    }
}

impl Subscription<'_> {
    /// Asks a node for the logs of some of its tasks. Returns the question's id; none when the node has no
    /// session, or does not read what it is told in it.
    pub(crate) fn ask(
        &mut self,
        node: NodeId,
        tasks: &BTreeSet<String>,
        options: LogOptions,
    ) -> Option<String> {
        let mut state = self.broker.state();
        state.number += 1;
        let id = state.number.to_string();
        let message = Message::LogSubscription(LogSubscription {
            id: id.clone(),
            task_ids: tasks.iter().cloned().collect(),
            options: Some(options),
            close: false,
        });
        let session = state.sessions.get(&node)?.clone();
        let (lines, lost) = self.senders.clone()?;
        session.try_send(ManagerMessage { message: Some(message) }).ok()?;
        let lines = Inlet { lines, room: Arc::new(Semaphore::new(BACKLOG_BYTES as usize)) };
        let reader = Reader { node, session, follows: options.follow, lines, lost };
        state.readers.insert(id.clone(), reader);
        self.open.insert(id.clone(), node);
        Some(id)
    }

    /// No further node will be asked: the answers end when the last one has sent all.
    pub(crate) fn close(&mut self) {
        self.senders = None;
    }

    /// The next answer; none after the last.
    pub(crate) async fn next(&mut self) -> Option<Answer> {
        tokio::select! {
            Some((question, entry, _)) = self.lines.recv() => Some(Answer::Line(question, entry)),
            Some((question, node)) = self.lost.recv() => {
                self.open.remove(&question);
                Some(Answer::Lost(question, node))
            }
            else => None,
        }
    }
}

impl Drop for Subscription<'_> {
    fn drop(&mut self) {
        let mut state = self.broker.state();
        for (id, node) in &self.open {
            if state.readers.remove(id).is_none() {
                continue;
            }
            let close = LogSubscription { id: id.clone(), close: true, ..Default::default() };
            let message = Some(Message::LogSubscription(close));
            if let Some(session) = state.sessions.get(node) {
                // A session that has ended has ended its subscriptions too; a node that does not hear it
                // now does with its next line.
                let _ = session.try_send(ManagerMessage { message });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::from_bits(1);

    fn ask(subscription: &mut Subscription<'_>, follow: bool) -> String {
        let options = LogOptions { follow, ..LogOptions::default() };
        let tasks = BTreeSet::from(["task".to_owned()]);
        subscription.ask(NODE, &tasks, options).expect("the node is there")
    }

    async fn lost(subscription: &mut Subscription<'_>) -> String {
        match subscription.next().await {
            Some(Answer::Lost(question, node)) if node == NODE => question,
            _ => panic!("nothing was lost"),
        }
    }

    #[tokio::test]
    async fn long_lines_wait_for_a_slow_reader_at_their_node() {
        use futures_util::FutureExt as _;
        let broker = LogBroker::default();
        let (session, _inbox) = mpsc::channel(8);
        broker.add_session(NODE, session);
        let mut subscription = broker.subscribe();
        let question = ask(&mut subscription, true);
        let inlet = broker.reader(&question, NODE).unwrap();
        let long = || LogEntry { task_id: "x".repeat(3 << 20), ..LogEntry::default() };
        let send = || inlet.send(question.clone(), long()).now_or_never();
        assert_eq!((send(), send()), (Some(Some(())), None));
        subscription.next().await;
        assert_eq!(send(), Some(Some(())));
        drop(subscription);
        assert_eq!(send(), Some(None));
    }

    #[tokio::test]
    async fn a_reader_hears_of_each_question_that_is_cut_off() {
        let broker = LogBroker::default();
        let arrivals = broker.arrivals();
        let (first, _first_inbox) = mpsc::channel(8);
        broker.add_session(NODE, first.clone());
        assert!(arrivals.has_changed().unwrap());
        let mut subscription = broker.subscribe();
        let silent = ask(&mut subscription, true);
        let talking = ask(&mut subscription, true);
        drop(broker.finish_when_dropped(talking.clone()));
        assert_eq!(lost(&mut subscription).await, talking);
        // The node is back before its old session is over.
        let (second, _second_inbox) = mpsc::channel(8);
        broker.add_session(NODE, second);
        let next = ask(&mut subscription, true);
        broker.remove_session(NODE, &first);
        assert_eq!(lost(&mut subscription).await, silent);
        assert!(broker.reader(&next, NODE).is_some());
    }

    #[tokio::test]
    async fn answers_end_when_each_node_has_sent_all_or_was_lost() {
        let broker = LogBroker::default();
        let (session, _inbox) = mpsc::channel(8);
        broker.add_session(NODE, session.clone());
        let mut subscription = broker.subscribe();
        let [whole, part] = [(); 2].map(|()| ask(&mut subscription, false));
        subscription.close();
        broker.finish_when_dropped(whole).complete();
        broker.remove_session(NODE, &session);
        assert_eq!(lost(&mut subscription).await, part);
        assert!(subscription.next().await.is_none());
    }
}
