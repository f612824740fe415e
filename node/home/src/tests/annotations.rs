//! Records that are not messages, through a home's operations.

use super::accounts::ANNA;
use super::calls::as_received;
use super::deletions::{of_messages, submit};
use super::fixtures::content;
use super::world::{World, append, caller};
use quorate_authz::deletion::DeletionScope;
use quorate_core::types::ChatId;
use quorate_home::read;
use quorate_home::rows::table;
use quorate_http::home_api::{HomeError, Perform};
use quorate_protocol::api::{
    ANNOTATION_BYTES_MAX, Annotation, Append, DeletionTarget, ListMessages, Page, PageQuery,
    PlanDeletion,
};

async fn annotate(
    w: &World,
    chat: ChatId,
    target: Option<u64>,
    text: &str,
) -> Result<u64, HomeError> {
    let mut request = Append { annotation: Some(Annotation { target }), ..append(&[text]) };
    request.messages[0].idempotency_key.truncate(8);
    Ok(w.homes[1].append(caller(), chat, request).await?.value.messages[0].id)
}

/// Lists the ids with their annotations' targets, and checks that going backwards gives the same.
async fn listed(w: &World, chat: ChatId, annotations: bool) -> Vec<(u64, Option<Option<u64>>)> {
    let page = async |before| {
        let query = PageQuery { before, annotations, ..PageQuery::default() };
        let sent = w.homes[1].perform(caller(), ListMessages { chat, query }).await.unwrap();
        let page: Page = as_received(sent).value;
        Vec::from_iter(page.messages.iter().map(|m| (m.id, m.annotation.map(|a| a.target))))
    };
    let forwards = page(None).await;
    assert_eq!(page(Some(99)).await, forwards);
    forwards
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_reader_that_asks_gets_annotations_and_they_go_with_their_target() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x"])).await.unwrap();
    assert_eq!(annotate(&w, chat, Some(1), "like").await.unwrap(), 2);
    assert_eq!(annotate(&w, chat, Some(1), "like").await.unwrap(), 2, "a repetition");
    let other_target = annotate(&w, chat, None, "like").await;
    assert!(matches!(other_target, Err(HomeError::IdempotencyMismatch)), "{other_target:?}");
    assert!(annotate(&w, chat, Some(2), "of an annotation").await.is_err());
    assert!(annotate(&w, chat, None, &"x".repeat(ANNOTATION_BYTES_MAX)).await.is_err());
    assert_eq!(annotate(&w, chat, None, "vote").await.unwrap(), 3);
    w.home().append(caller(), chat, append(&["y"])).await.unwrap();

    assert_eq!(listed(&w, chat, false).await, [(1, None), (4, None)]);
    let all = [(1, None), (2, Some(Some(1))), (3, Some(None)), (4, None)];
    assert_eq!(listed(&w, chat, true).await, all);
    assert!(w.home().message(caller(), chat, 2).await.is_err());
    assert!(w.home().edit(caller(), chat, 2, 0, ("e".into(), content("z"))).await.is_err());

    let deletion = submit(&w, &of_messages(chat, &[1]), false).await.unwrap();
    assert!(deletion.not_covered.is_empty());
    assert_eq!(listed(&w, chat, true).await, all[2..]);
    let shard = w.home().parts.cx.shard(&chat);
    assert!(shard.view(|kv| read::header(kv, &chat, 2)).unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_is_deleted_for_oneself_takes_no_annotation_and_no_edit() {
    let w = World::new().await;
    let chat = w.chat("a").await;
    w.home().append(caller(), chat, append(&["x"])).await.unwrap();
    let shard =
        w.groups.iter().find(|g| read::chat(&g.kv.lock().unwrap().0, &chat).unwrap().is_some());
    table::HIDDEN
        .put(&mut shard.unwrap().kv.lock().unwrap().0, (chat, ANNA.account(), 1), &1)
        .unwrap();
    let body = DeletionTarget::new(DeletionScope::Former, &[1]);
    let refusals = [
        annotate(&w, chat, Some(1), "like").await.unwrap_err(),
        w.home().perform(caller(), PlanDeletion { chat, body }).await.unwrap_err(),
        w.home().edit(caller(), chat, 1, 0, ("e".into(), content("z"))).await.unwrap_err(),
    ];
    assert!(refusals.iter().all(|e| matches!(e, HomeError::NotFound { .. })), "{refusals:?}");
}
