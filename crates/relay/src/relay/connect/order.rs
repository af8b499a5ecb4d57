//! Performs a search's looks for the other connections of its client.

use super::dialer::Dialer;
use super::surroundings::SearchingClient;
use std::task::Poll;
use tidegate_runtime::clock::now;
use tidegate_tier::joining::client::ClientState;
use tidegate_tier::joining::order::{ASK_TIMEOUT, LaterConnection, OrderTurn, Waiter};
use tidegate_tier::wills::WillKey;

impl<D: Dialer> SearchingClient<'_, D> {
    /// `Pending`: a `tcp` client has not sent enough to tell.
    fn poll_order_key(&self) -> Poll<Option<WillKey>> {
        if self.is_mqtt {
            return Poll::Ready(self.connection.details().order_key(self.origin));
        }
        let key = self.dialer.tcp_key();
        if key.is_ready() {
            self.arrival.line.set_client_speaks_first(true);
        }
        key
    }

    /// `None`: the connection is not known to be of any client.
    pub(super) fn order_key(&self) -> Option<WillKey> {
        if let Poll::Ready(key) = self.poll_order_key() { key } else { None }
    }

    pub(super) fn needs_look(&self) -> bool {
        let returns = &self.goodbyes.returns;
        if !self.arrival.line.is_any() && !returns.is_any() {
            return false;
        }
        match self.poll_order_key() {
            Poll::Ready(Some(client)) => {
                self.arrival.earlier_here(client).is_some()
                    || returns.is_any() && returns.may_list(client)
            }
            Poll::Ready(None) => false,
            Poll::Pending => {
                self.arrival.line.client_speaks_first() && now() < self.arrival.at + ASK_TIMEOUT
            }
        }
    }

    pub(super) fn list(&self, is_at_broker: bool) {
        if let Some(client) = self.order_key() {
            let waiter = Waiter::new(self.dialer.has_published(), is_at_broker);
            self.arrival.list(&self.goodbyes.returns, client, waiter);
        }
    }

    pub(super) fn supersede_earlier(&self) {
        if self.goodbyes.returns.is_any()
            && let Some(client) = self.order_key()
        {
            self.arrival.supersede_earlier(&self.goodbyes.returns, client);
        }
    }

    pub(super) async fn look(&self) -> OrderTurn {
        if self.poll_order_key().is_pending() {
            tokio::select! {
                biased;
                () = self.dialer.read_tcp_key() => {}
                () = self.dialer.sleep_until((self.arrival.at + ASK_TIMEOUT).into()) => {
                    self.arrival.line.set_client_speaks_first(false);
                }
            }
        }
        let Some(client) = self.order_key() else { return OrderTurn::Free };
        while let Some(has_left) = self.arrival.earlier_here(client) {
            let is_connected = self.arrival.client().0 != ClientState::Published;
            tokio::select! {
                biased;
                () = has_left.cancelled() => {}
                // Only a question shows whether the line moves.
                () = self.sleep(ASK_TIMEOUT), if is_connected => {
                    if let turn @ OrderTurn::AfterEarlier(_) = self.ask(client, LaterConnection::Asks).await {
                        return turn;
                    }
                }
            }
        }
        match self.arrival.own_turn() {
            OrderTurn::Free => self.ask(client, LaterConnection::Asks).await,
            turn => turn,
        }
    }

    pub(super) async fn pass(&self) {
        if let Some(client) = self.order_key() {
            self.ask(client, LaterConnection::Passes).await;
        }
    }

    async fn ask(&self, client: WillKey, question: LaterConnection) -> OrderTurn {
        let returns = &self.goodbyes.returns;
        if !returns.may_list(client) {
            return OrderTurn::Free;
        }
        let asked_at = now();
        let mut answers = self.arrival.ask(returns, client, question);
        tokio::select! {
            biased;
            () = answers.ended() => {}
            () = self.sleep(ASK_TIMEOUT) => {}
        }
        OrderTurn::of_answer(answers.into_recognition().lead_ms, now() - asked_at)
    }
}
