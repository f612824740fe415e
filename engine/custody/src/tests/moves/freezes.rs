//! Freezes that the new custodians inherit from the old ones.

use super::*;

const SCOPE: FreezeScope = FreezeScope::Chat(ChatId([1; 32]));

impl Scene {
    /// Gives each new custodian the reports of `reachable`, and commits what it decides.
    fn exchange_freezes(&mut self, reachable: &str) {
        let report =
            |name| (id(name), freeze_report(&self.members[&name].bench.kv).unwrap().scopes);
        let reported = reachable.chars().map(report).collect();
        let policies = [(any(3, OLD).id(), any(3, OLD))].into();
        for name in NEW.chars() {
            let bench = &mut self.at(name).bench;
            let changes =
                inherit_freezes(&bench.kv, (&id(name), bench.clock), &policies, &reported);
            changes.unwrap().into_iter().for_each(|c| _ = bench.effect(Command::InheritFreeze(c)));
        }
    }

    /// Returns the new custodians that would release a share of chat 1.
    fn unfrozen(&self) -> String {
        let is_open = |name: &char| {
            frozen_among(&self.members[name].bench.kv, [chat(1)].into_iter()).unwrap().is_empty()
        };
        NEW.chars().filter(is_open).collect()
    }

    fn thaw(&mut self, name: char) {
        self.at(name).decide(Action::Thaw { scope: ThawScope::Chat(chat(1)) });
    }
}

fn frozen_at(names: &str) -> Scene {
    let mut s = Scene::new();
    for (name, scope) in names.chars().zip([SCOPE, FreezeScope::All].into_iter().cycle()) {
        s.at(name).bench.effect(freeze(scope));
    }
    s
}

#[test]
fn exactly_the_sets_that_block_the_old_policy_freeze_the_new_custodians() {
    let (s, policies) = (Scene::new(), [(any(3, OLD).id(), any(3, OLD))].into());
    // Each custodian is silent, has no freeze, has frozen the chat, or has frozen everything.
    for case in 0..4_usize.pow(6) {
        let states = Vec::from_iter("abcdex".chars().zip((0..6).map(|n| case >> (2 * n) & 3)));
        let scopes = |state: usize| [None, Some(SCOPE), Some(FreezeScope::All)][state - 1];
        let report = |&(name, state)| (id(name), scopes(state).into_iter().collect());
        let reported = states.iter().filter(|(_, state)| *state > 0).map(report).collect();
        let kv = &s.members[&'x'].bench.kv;
        let changes = inherit_freezes(kv, (&id('x'), T0), &policies, &reported).unwrap();
        let blocks = |least| states[..5].iter().filter(|(_, state)| *state >= least).count() >= 3;
        let freezes_all = changes.iter().any(|c| c.scope == FreezeScope::All);
        assert_eq!((!changes.is_empty(), freezes_all), (blocks(2), blocks(3)), "{states:?}");
    }
}

#[test]
fn an_inherited_freeze_outlasts_silence_and_the_approval_and_ends_with_the_old_ones() {
    let mut s = frozen_at("cde");
    assert_eq!(s.unfrozen(), "abx", "the control: these three satisfy the new policy");
    s.exchange_freezes("abcde");
    assert_eq!(s.at('x').bench.last_entry().kind, quorate_log::EntryKind::MoveFreeze);
    let released = s.at('a').bench.effect(release(1, vec![key_ref(1, 1), key_ref(2, 2)]));
    assert!(matches!(results(&released)[..], [Err(Refusal::Frozen), Ok(_)]));

    s.thaw('x');
    s.exchange_freezes("abcde");
    assert_eq!(s.unfrozen(), "", "a new custodian cannot thaw alone");
    s.at('x').bench.effect(freeze(SCOPE));
    s.wait(quorate_authz::officers::MOVE_MS);
    s.exchange_freezes("abcd");
    assert_eq!(s.unfrozen(), "");
    s.thaw('c');
    s.exchange_freezes("abcd");
    assert_eq!(s.unfrozen(), "abc", "the operators' own freezes stay");
}

#[test]
fn nothing_is_inherited_after_the_approval_has_ended() {
    let mut s = frozen_at("cde");
    s.wait(quorate_authz::officers::MOVE_MS);
    s.exchange_freezes("abcde");
    assert_eq!(s.unfrozen(), "abx");
    let c = InheritFreeze { scope: SCOPE, from: any(3, OLD).id(), by: ids("cde"), is_frozen: true };
    assert!(matches!(s.at('x').bench.effect(Command::InheritFreeze(c)), Effect::Refused { .. }));
}
