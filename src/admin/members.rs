//! Responds to the requests of the other members.

use super::backend::AdminBackend;
use super::handlers::respond_to_member;
use crate::cluster::{Cluster, Inquiry, REPLY_BYTES_MAX};
use crate::tasks::Tasks;
use std::sync::Arc;
use tokio::sync::mpsc;

pub(crate) async fn serve_members(
    cluster: &Cluster,
    backend: &Arc<dyn AdminBackend>,
    tasks: &Tasks,
) {
    if let Some(inquiries) = cluster.inquiries().await {
        tasks.spawn(serve(inquiries, Arc::clone(backend)));
    }
}

/// Serves the other members' queries on blocking threads, because visiting all connections takes milliseconds.
async fn serve(mut inquiries: mpsc::Receiver<Inquiry>, backend: Arc<dyn AdminBackend>) {
    while let Some(inquiry) = inquiries.recv().await {
        let (backend, target) = (Arc::clone(&backend), inquiry.text.clone());
        let respond = move || respond_to_member(&*backend, &target, REPLY_BYTES_MAX);
        if let Ok(Some(text)) = tokio::task::spawn_blocking(respond).await {
            inquiry.reply(text).await;
        }
    }
}
