//! The routes that ban a common name, a client id or a user name, and that lift such a ban.

use super::orders::shortening_warning;
use super::reply::{ApiReply, failure, json};
use super::walker::AdminApi;
use hyper::StatusCode;
use serde_json::json;
use std::collections::BTreeMap;
use std::future::ready;
use std::net::SocketAddr;
use tidegate_api::member_reply::NameBanCountReply;
use tidegate_api::member_request::MemberRequest;
use tidegate_api::members::MemberResponse;
use tidegate_api::name_bans::{
    self, BAN_QUERY, BannedNameView, NameBanOrder, NameBanResultView, UNBAN_QUERY,
};
use tidegate_api::orders::sum_counts;
use tidegate_runtime::units::format_duration;
use tidegate_tier::orders::name_bans::BannedField;

/// Bans the name in the query (`on`), or lifts its ban.
pub(super) async fn ban_name(api: &AdminApi, query: &str, on: bool, peer: SocketAddr) -> ApiReply {
    let order = match name_bans::parse(query, on) {
        Ok(order) => order,
        Err(error) => {
            let hint = if on { BAN_QUERY } else { UNBAN_QUERY };
            return failure(StatusCode::BAD_REQUEST, &error.to_string(), &[hint]);
        }
    };
    // The members begin to close connections as soon as they have the ban, so they count first.
    let effect = if on { foresee(api, &order).await } else { NameBanResultView::default() };
    let stored = api.backend.save_result();
    if let Err(error) = api.backend.ban_name(&order) {
        return failure(StatusCode::CONFLICT, &error.to_string(), &["GET /api/v1/bans"]);
    }
    log(&order, peer);
    let result = NameBanResultView {
        subject: (&order.name).into(),
        banned: on,
        lasts: order.lasts.map(format_duration),
        not_stored: stored.await,
        ..effect
    };
    json(StatusCode::OK, &json!(result))
}

/// The name has the same field as in the access log.
fn log(NameBanOrder { name, on, lasts, reason }: &NameBanOrder, peer: SocketAddr) {
    let [common_name, client_id, user] =
        BannedField::ALL.map(|field| (field == name.field()).then(|| name.text()));
    let lasts = lasts.map(format_duration);
    tracing::info!(common_name, client_id, user, on, lasts, reason, %peer, "operator changed a ban by name");
}

/// Asks all members what the ban will do there.
async fn foresee(api: &AdminApi, order: &NameBanOrder) -> NameBanResultView {
    let backend = &*api.backend;
    let name = order.name.clone();
    let others = backend.query_members(&MemberRequest::CountNameBanned(name.clone()));
    let own = api.order(move |backend| backend.count_name_banned(&name)).await;
    let others = others.await;
    let own_count = own.connections;
    let mut replies = vec![(backend.name(), own)];
    replies.extend(others.iter().filter_map(|other| Some((&*other.member, other.read()?))));
    let mut warnings = warnings(order.name.field(), &replies);
    let subject = BannedNameView::from(&order.name);
    let former = backend.name_bans().into_iter().find(|ban| ban.subject == subject);
    warnings.extend(former.and_then(|former| shortening_warning(order.lasts, former.left_s)));
    let too_old = too_old(&others);
    let counts = sum_counts(backend.name(), own_count, vec![Box::pin(ready(others))]).await;
    NameBanResultView {
        connections: Some(counts.connections),
        members: counts.members,
        too_old,
        warnings,
        ..NameBanResultView::default()
    }
}

/// The members that have answered without understanding the question.
fn too_old(responses: &[MemberResponse]) -> Vec<String> {
    let old = responses
        .iter()
        .filter(|other| other.response.is_some() && other.read::<NameBanCountReply>().is_none());
    old.map(|other| other.member.clone()).collect()
}

/// Says who may get past the ban. `replies`: by the name of each member.
fn warnings(field: BannedField, replies: &[(&str, NameBanCountReply)]) -> Vec<String> {
    let mut members = BTreeMap::<_, Vec<_>>::new();
    for (member, reply) in replies {
        for blind_spot in &reply.blind_spots {
            members.entry(blind_spot).or_default().push(*member);
        }
    }
    let mut warnings = Vec::new();
    for ((listener, why), members) in members {
        warnings.push(format!("listener {listener} on {} {why}", members.join(", ")));
    }
    if replies.iter().any(|(_, reply)| reply.longer_names > 0) {
        warnings.push(format!(
            "a connected client has a longer {} that only begins like this, and is not banned; ban another name of that client",
            field.noun()
        ));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_answers_with_its_status_is_too_old_and_a_silent_one_is_not() {
        let responses = [
            ("current", Some(json!(NameBanCountReply::default()))),
            ("silent", None),
            ("lb-1.old-40f1", Some(json!({ "instance": "lb-1" }))),
        ]
        .map(|(member, response)| MemberResponse { member: member.into(), response });
        assert_eq!(too_old(&responses), ["lb-1.old-40f1"]);
    }
}
