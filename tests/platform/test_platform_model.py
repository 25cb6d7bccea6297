"""Seeds of the platform model, and an injected bug for each of its invariants."""

import pytest

from platform_model import faults, quality, usage
from platform_model.model import KEYS, PURCHASES, encode, now
from platform_model.registry import ACTIONS, Action, parse
from platform_model.runner import Run, Runner, coverage, themes_of
from platform_model.violation import Invariant, Violation

GROUP = "crm/scores"
REGRESSIONS = {
    "open_buffered_writers_after_a_restore_a_drop_and_a_rebuild": (
        "buffers drops rebuilds restore schema",
        f"restore:{GROUP}:0 add_features:{GROUP}:visits write_buffered:{GROUP}:all drop:{GROUP} create:{GROUP} "
        f"write_buffered:{GROUP}:low rebuild:home:reapply write_buffered:{GROUP}:even delete_buffered:{GROUP}:2",
    ),
    "chained_reads_after_a_restore_and_an_erasure": (
        "chains erasure history mirrors restore",
        f"write:{GROUP}:all restore:{GROUP}:0 forget:2 read_chained:{GROUP} read_chained:shop/carts",
    ),
    "restore_and_grant_after_revoking_a_grant_in_use": (
        "access restore",
        f"grant:{GROUP} revoke_in_use:{GROUP} restore:{GROUP}:0 grant:{GROUP}",
    ),
    "undone_drops_with_an_erasure_a_mirror_and_history": (
        "access drops erasure history mirrors",
        f"write:{GROUP}:all write:shop/carts:all grant:{GROUP} undo_drop:{GROUP}:reverted undo_drop:shop/carts:dropped "
        f"train:{GROUP} train:shop/carts",
    ),
    "history_after_an_abandoned_restore": ("history restore", f"abandon_restore:{GROUP}"),
    "history_after_an_abandoned_restore_into_a_group_that_was_defined_again": (
        "drops history restore",
        f"write:{GROUP}:low backup:home drop:{GROUP} create:{GROUP} restore:{GROUP}:0 abandon_restore:{GROUP}",
    ),
    "history_after_restoring_into_a_group_that_was_defined_again": (
        "drops history restore",
        f"drop:{GROUP} create:{GROUP} write_late:{GROUP} restore:{GROUP}:0 train:{GROUP} "
        f"interrupt_restore:{GROUP}:800 train:{GROUP}",
    ),
    "member_reverted_to_a_former_federation": ("rebuilds volumes", "rebuild:home:restore revert_volumes:ranking"),
    "erasure_after_a_members_volumes_were_reverted": ("erasure volumes", "forget:4 revert_volumes:ranking"),
    "erasure_after_homes_volumes_were_reverted": ("erasure volumes", "forget:4 revert_volumes:home"),
    "rollback_in_a_member_after_a_shortened_ttl": (
        "loads ttl",
        "replace:shop/carts:all:new:1 shorten_ttl:shop/carts rollback:shop/carts",
    ),
    "mirror_after_features_were_reordered": (
        "mirrors restore schema",
        f"add_features:{GROUP}:visits+salary restore:{GROUP}:0 add_features:{GROUP}:salary+visits",
    ),
    "merge_with_a_dropped_personal_feature": (
        "rebuilds schema",
        f"add_features:{GROUP}:salary drop_feature:{GROUP}:salary backup:home rebuild:home:reapply",
    ),
    "revoked_certificate_after_homes_volumes_were_reverted": (
        "access volumes",
        "revoke_certificate revert_volumes:home",
    ),
    "revoked_key_after_homes_volumes_were_reverted": ("access volumes", "rotate_key:shop revert_volumes:home"),
    "member_reverted_to_before_a_forced_promotion": (
        "mirrors moves volumes",
        "force_promote:crm unmirror:crm revert_volumes:ranking",
    ),
    "home_reverted_to_before_it_took_a_project_by_force": (
        "mirrors moves volumes",
        "write:shop/orders:low force_promote:shop revert_volumes:home",
    ),
    "purge_after_a_forced_promotion_stalled_an_archiver": (
        "erasure history mirrors moves quality restore",
        "train:shop/carts promote:shop train:shop/carts promote:shop restore:shop/carts:0 train:shop/carts "
        "restore:shop/carts:0 force_promote:shop purge:0",
    ),
    "sources_after_a_forced_promotion": (
        "events history kafka mirrors moves",
        "force_promote:shop produce:all force_promote:crm purchase:kafka:all",
    ),
    "history_after_a_lost_quorum": ("history quorum", f"lose_quorum:home:behind write:{GROUP}:low train:{GROUP}"),
    "mirrors_and_aggregates_after_lost_quorums": (
        "events history mirrors quorum",
        "lose_quorum:ranking:behind lose_quorum:home:behind train_aggregates",
    ),
    "revocation_and_erasure_that_a_quorum_recovery_lost": ("access erasure quorum", "lose_quorum:home:behind"),
    "revoked_keys_after_rebuilds": (
        "access rebuilds",
        "rotate_key:crm rotate_key:shop rebuild:home:restore rebuild:ranking:restore",
    ),
    "archived_events_after_a_confirmed_restore": (
        "events history rebuilds",
        f"purchase:http:all train_aggregates rebuild:home:restore train:{GROUP}",
    ),
    "archived_values_after_a_confirmed_restore": (
        "history rebuilds",
        f"write:{GROUP}:all backup:home write:{GROUP}:even delete:{GROUP}:1 rebuild:home:restore train:{GROUP}",
    ),
    "plain_restores_into_clusters_that_form_by_themselves": (
        "access erasure events history rebuilds",
        "forget:1 rotate_key:crm purchase:http:all train_aggregates rebuild:home:formed rebuild:ranking:forming",
    ),
    "old_events_after_the_late_horizon": (
        "erasure history horizon mirrors moves",
        f"forget:1 return_deleted_rows:{GROUP}:promote return_deleted_rows:{GROUP}:mirror_down",
    ),
    "a_models_life": (
        "erasure history mirrors models",
        f"fit_and_retire:{GROUP} score_all:shop/carts log_requests:{GROUP}:archiver_down "
        "log_requests:shop/carts:forget fit_and_retire:shop/carts forget:1",
    ),
    "logged_rows_after_moves_without_an_archiver": ("erasure history models", f"log_requests:{GROUP}:replicas_move"),
    "new_rows_of_an_erased_key_in_a_recovered_member": (
        "erasure history quorum",
        "forget:2 write:shop/carts:low lose_quorum:ranking:current await_erasures train:shop/carts",
    ),
    "new_rows_of_an_erased_key_in_a_rebuilt_member": (
        "erasure rebuilds",
        "forget:2 write:shop/carts:low backup:ranking rebuild:ranking:restore await_erasures",
    ),
    "deleted_data_directory": ("crashes", "delete_data_directory:home:1"),
    "history_after_promoting_a_mirror_that_was_once_restored": (
        "history loads mirrors moves rebuilds",
        "replace:shop/carts:even:new:1 rebuild:ranking:restore force_promote:shop train:shop/carts",
    ),
    "concurrent_loads": (
        "history loads",
        f"load_at_once:{GROUP}:named load_at_once:{GROUP}:unnamed replace_during_load:{GROUP} train:{GROUP}",
    ),
    "copies_of_events": ("loads mirrors", "load_copies_of_events:crm load_copies_of_events:shop"),
    "open_client_after_a_rebuild": ("rebuilds", "rebuild:home:reapply churn_catalog"),
    "history_after_reverted_volumes": (
        "history volumes",
        f"write:{GROUP}:all write:{GROUP}:all train:{GROUP} revert_volumes:home write:{GROUP}:all",
    ),
}


@pytest.mark.parametrize("seed", [47, pytest.param(30, marks=pytest.mark.full)])
def test_seed(seed):
    run = Runner().generate(seed, 12, themes_of(seed))
    if run.failure:
        raise AssertionError(f"python -m platform_model {run}") from run.failure


@pytest.mark.full
@pytest.mark.parametrize(("themes", "actions"), REGRESSIONS.values(), ids=REGRESSIONS)
def test_regression(themes, actions):
    run = Runner().replay(themes.split(), parse(actions))
    if run.failure:
        raise run.failure
    assert run.steps == parse(actions) and not run.refused


def acknowledge_and_lose_a_write(world):
    world.model.add(GROUP, world.model.new_events(GROUP, KEYS, ["n"], now()))


def count_an_order_twice(world):
    world.home.write(PURCHASES, {0: {"n": 1, "order_id": "another"}}, key=world.owner_keys["crm"])


def add_a_row_to_history(world):
    usage.train(world, GROUP)
    row = {"customer_id": 5, "at": now(), "n": encode(999, GROUP, "n", 5)}
    world.client.group(f"{GROUP}@1").history.backfill([row])


def accept_a_gap_unasked(world):
    usage.write(world, GROUP, "all")
    world.must(world.home, "restore", world.backups(world.home), "--group", f"{GROUP}@1", "--merge")
    history = world.client.group(f"{GROUP}@1").history
    history.flush()
    history.accept_gaps()


def ignore_a_confirmation_after_an_unconfirmed_recovery(world):
    world.model.unconfirmed_recoveries.add(GROUP)
    usage.train(world, GROUP)
    must = world.must
    world.must = lambda cluster, *arguments: must(
        cluster, *(word for word in arguments if word != "--continue-history")
    )
    faults.rebuild(world, "home", "restore")


def skip_an_erasure(world):
    world.model.erased[0] = now()


def skip_a_purge(world):
    usage.forget(world, 0)
    quality.check_files(world)


def skip_a_revocation(world):
    world.revoked_keys.append(("crm", *world.reader_keys["crm"]))
    world.patience = 10


def delete_before_refusing(world):
    world.group(f"{GROUP}@1").delete([0])
    world.attempt(world.home, "drop", "group", f"{GROUP}@1", "--yes")


def stay_unhealthy(world):
    world.member.kill(3)
    world.patience = 0


@pytest.mark.full
@pytest.mark.parametrize(
    ("bug", "themes", "invariant"),
    [
        (acknowledge_and_lose_a_write, [], Invariant.SERVED),
        (count_an_order_twice, ["events", "history"], Invariant.SERVED),
        (add_a_row_to_history, ["history"], Invariant.COPIES),
        (accept_a_gap_unasked, ["history"], Invariant.COPIES),
        (ignore_a_confirmation_after_an_unconfirmed_recovery, ["history"], Invariant.HEALTH),
        (skip_an_erasure, [], Invariant.FORWARD),
        (skip_a_purge, [], Invariant.FORWARD),
        (skip_a_revocation, [], Invariant.FORWARD),
        (delete_before_refusing, [], Invariant.REFUSAL),
        (stay_unhealthy, [], Invariant.HEALTH),
    ],
)
def test_an_injected_bug_violates_its_invariant(monkeypatch, bug, themes, invariant):
    monkeypatch.setitem(ACTIONS, "bug", Action(bug, (), None, 1, lambda _: True))
    run = Runner().replay(themes, parse("bug"))
    assert (run.steps, run.symptom) == (parse("bug"), invariant), run.failure


def test_shrinking_keeps_only_the_steps_that_cause_the_same_violation():
    cause = parse("backup:home forget:3")

    class Scripted(Runner):
        def replay(self, themes, steps):
            invariant = Invariant.FORWARD if set(cause) <= set(steps) else Invariant.HEALTH
            return Run(themes, steps, failure=Violation(invariant, ""))

    steps = parse("forget:0 backup:home mirror:crm forget:1 forget:2 forget:3 backup:ranking")
    shrunk = Scripted().shrink(Scripted().replay(["erasure"], steps))
    assert str(shrunk) == "--themes 'erasure' --replay 'backup:home forget:3'"


def test_a_refused_action_does_not_count_as_covered():
    run = Run([], parse(f"backup:home restore:{GROUP}:0 forget:1"), refused={1})
    assert coverage([run]).splitlines()[-1].startswith("1 of ")
