//! Has all members load their changed files before a `kick`. A closed device is back within
//! milliseconds, at any instance, so none may close before all have the new lists.
//!
//! If a file has an error or is not complete in time, the `kick` goes on, and its `warnings` make
//! the command fail. A ban needs no file, so it applies at once, and only reports unusable ones.

use super::backend::AdminBackend;
use std::collections::BTreeMap;
use std::time::Duration;
use tidegate_api::member_reply::FilesReply;
use tidegate_api::member_request::MemberRequest;
use tidegate_api::members::MemberResponse;
use tidegate_tier::members::old_processes::is_old_process;
use tokio::time::{Instant, timeout_at};

/// The longest wait for the members to load their files. A request may take 5 s, of which the
/// members need 1.5 s to confirm the `kick` itself.
const WAIT_MAX: Duration = Duration::from_millis(3200);

/// Returns warnings about the files that are not in force.
pub(super) async fn load_on_all_members(backend: &dyn AdminBackend) -> Vec<String> {
    if !backend.has_access_control() {
        return Vec::new();
    }
    warnings(until_loaded(|| load_once(backend, reply_of)).await)
}

/// Returns warnings about the changed files that have errors. A member that does not answer is left
/// out, because it gets a ban when it returns.
pub(super) async fn unusable_on_any_member(backend: &dyn AdminBackend) -> Vec<String> {
    if !backend.has_access_control() {
        return Vec::new();
    }
    let reply_of = |response: &MemberResponse| response.read().unwrap_or_default();
    let mut replies = until_loaded(|| load_once(backend, reply_of)).await;
    for (_, reply) in &mut replies {
        reply.loading.clear();
    }
    warnings(replies)
}

/// The reply of each instance, by its name.
type FileReplies = Vec<(String, FilesReply)>;

async fn until_loaded<F: Future<Output = FileReplies>>(load: impl Fn() -> F) -> FileReplies {
    let deadline = Instant::now() + WAIT_MAX;
    let mut replies = load().await;
    while replies.iter().any(|(_, reply)| !reply.loading.is_empty())
        && let Ok(later) = timeout_at(deadline, load()).await
    {
        replies = later;
    }
    replies
}

async fn load_once(
    backend: &dyn AdminBackend,
    reply_of: fn(&MemberResponse) -> FilesReply,
) -> FileReplies {
    let others = backend.query_members(&MemberRequest::LoadFiles);
    let mut replies = vec![(backend.name().to_owned(), backend.load_files().await)];
    // An old process accepts no clients.
    for response in others.await.iter().filter(|response| !is_old_process(&response.member)) {
        replies.push((response.member.clone(), reply_of(response)));
    }
    replies
}

fn reply_of(response: &MemberResponse) -> FilesReply {
    response.read().unwrap_or_else(|| {
        let why = "it has not confirmed that its lists are current";
        FilesReply { loading: Vec::new(), unusable: vec![why.to_owned()] }
    })
}

fn warnings(replies: FileReplies) -> Vec<String> {
    let mut instances = BTreeMap::<_, Vec<_>>::new();
    for (instance, FilesReply { loading, unusable }) in replies {
        for why in loading.into_iter().chain(unusable) {
            instances.entry(why).or_default().push(instance.clone());
        }
    }
    let warnings = instances.iter().map(|(why, instances)| {
        format!(
            "a newly revoked or denied client may get in again on {}: {why}",
            instances.join(", ")
        )
    });
    warnings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_kick_waits_for_the_slowest_member_but_not_for_ever() {
        for (loaded_ms, waited_ms, warning_count) in [(0, 300, 0), (2000, 2100, 0), (9000, 3200, 1)]
        {
            let start = Instant::now();
            let replies = until_loaded(|| async {
                tokio::time::sleep(Duration::from_millis(300)).await;
                let loading = (start.elapsed().as_millis() < loaded_ms).then(String::new);
                let slow = FilesReply { loading: Vec::from_iter(loading), unusable: Vec::new() };
                vec![("lb-1".into(), FilesReply::default()), ("lb-2".into(), slow)]
            });
            assert_eq!(warnings(replies.await).len(), warning_count);
            assert_eq!(start.elapsed().as_millis(), waited_ms);
        }
    }

    #[test]
    fn a_member_without_a_valid_reply_is_named_and_not_awaited() {
        for response in [Some(serde_json::json!({ "instance": "lb-2" })), None] {
            let reply = reply_of(&MemberResponse { member: "lb-2".into(), response });
            assert_eq!((reply.loading.len(), reply.unusable.len()), (0, 1));
        }
    }
}
