"""The linearizability checker accepts valid histories and rejects all others."""

import random

import pytest

from linearizable import (
    ABSENT,
    NEVER,
    History,
    Undecided,
    created,
    deleted,
    explain,
    not_created,
    not_replaced,
    read,
    replaced,
    wrote,
)


@pytest.mark.parametrize("history", [
    [],
    [read(ABSENT, 0, 1)],
    [wrote("a", 0, 1), read("a", 2, 3)],
    # Concurrent: either order.
    [wrote("a", 0, 3), read(ABSENT, 1, 2)],
    [wrote("a", 0, 3), read("a", 1, 2)],
    [wrote("a", 0, 9), wrote("b", 0, 9), read("b", 1, 2), read("a", 3, 4)],
    # Without a response: at any time, or never.
    [wrote("a", 0, NEVER), read(ABSENT, 1, 2), read("a", 3, 4)],
    [wrote("a", 0, NEVER), read(ABSENT, 1, 2), read(ABSENT, 3, 4)],
    [wrote("a", 0, 1), deleted(2, NEVER), read("a", 3, 4), read(ABSENT, 5, 6), read(ABSENT, 7, 8)],
    [wrote("a", 0, 1), wrote("b", 2, NEVER), wrote("c", 3, 4), read("b", 5, 6)],
    # Conditions.
    [created("a", 0, 5), not_created(1, 4), read("a", 6, 7)],
    [created("a", 0, NEVER), not_created(1, 2)],
    [wrote("a", 0, 1), replaced("a", "b", 2, 3), not_replaced("a", 4, 5), read("b", 6, 7)],
    [created("a", 0, 1), deleted(2, 3), created("b", 4, 5)],
], ids=str)
def test_linearizable_histories_are_accepted(history):
    assert explain(history) is None


@pytest.mark.parametrize("history", [
    # Lost writes, stale reads, values that were never written, and old values that reappear.
    [wrote("a", 0, 1), read(ABSENT, 2, 3)],
    [wrote("a", 0, 1), wrote("b", 2, 3), read("a", 4, 5)],
    [read("a", 0, 1)],
    [wrote("a", 2, 3), read("a", 0, 1)],
    [wrote("a", 0, 1), deleted(2, 3), read("a", 4, 5)],
    [wrote("a", 0, 9), read("a", 1, 2), read(ABSENT, 3, 4)],
    [wrote("a", 0, 9), wrote("b", 0, 9), read("b", 1, 2), read("a", 3, 4), read("b", 5, 6)],
    # A write without a response happens at most once.
    [wrote("a", 0, NEVER), wrote("b", 1, 2), read("a", 3, 4), wrote("c", 5, 6), read("a", 7, 8)],
    # Conditions.
    [created("a", 0, 1), created("b", 2, 3)],
    [created("a", 0, 9), created("b", 0, 9)],
    [not_created(0, 1)],
    [created("a", 0, NEVER), not_created(1, 2), read(ABSENT, 3, 4)],
    [wrote("a", 0, 1), replaced("a", "b", 2, 5), replaced("a", "c", 2, 5)],
    [wrote("a", 0, 1), not_replaced("a", 2, 3)],
    [wrote("a", 0, 1), wrote("b", 2, 3), replaced("a", "c", 4, 5)],
], ids=str)
def test_nonlinearizable_histories_are_rejected(history):
    assert explain(history)


def simulated_history(rng, operations, clients=5):
    """The results that clients of a correct register see; each operation happens at an instant
    between its call and its return."""
    free_at, history, value = [0.0] * clients, [], ABSENT
    plans = []
    for number in range(operations):
        client = rng.randrange(clients)
        begin = free_at[client] + rng.random()
        instant = begin + rng.random()
        end = free_at[client] = instant + rng.random()
        plans.append((instant, begin, end, number))
    for _, begin, end, number in sorted(plans):
        new, lost = f"v{number}", rng.random() < 0.05
        kind = rng.choice(["write", "read", "read", "create", "replace", "delete"])
        if kind == "read":
            history.append(read(value, begin, end))
        elif lost and rng.random() < 0.5:
            history.append(wrote(new, begin, NEVER))  # It got no response, and did not happen.
        elif kind == "create" and value != ABSENT:
            history.append(not_created(begin, end))
        else:
            until = NEVER if lost else end
            outcomes = {
                "write": wrote(new, begin, until),
                "create": created(new, begin, until),
                "replace": replaced(value, new, begin, until),
                "delete": deleted(begin, until),
            }
            history.append(outcomes[kind])
            value = history[-1].becomes
    return history


def test_one_wrong_read_makes_a_valid_history_invalid(rng):
    for _ in range(15):
        history = simulated_history(rng, 150)
        assert explain(history) is None
        last = max(operation.end for operation in history if operation.end != NEVER)
        assert explain([*history, read("never written", last + 1, last + 2)])
        values = [
            operation.becomes for operation in history if operation.what.startswith("put") and operation.end != NEVER
        ]
        wrong = [*history, wrote("z", last + 1, last + 2), read(rng.choice(values), last + 3, last + 4)]
        assert explain(wrong), "an old value has reappeared"


def test_keys_are_checked_separately_and_named():
    history = History()
    history.record("good", wrote("a", 0, 1))
    history.record("good", read("a", 2, 3))
    history.record("bad", wrote("a", 0, 1))
    history.record("bad", read(ABSENT, 2, 3))
    (why,) = history.violations()
    assert "bad" in why and "get: absent" in why


def test_search_that_takes_too_long_is_undecided(monkeypatch):
    monkeypatch.setattr("linearizable.TRIES_MAX", 10)
    with pytest.raises(Undecided):
        explain(simulated_history(random.Random(1), 100))
