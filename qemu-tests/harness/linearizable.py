"""Checks whether the results of several clients on one register (an object key) are linearizable:
they must all fit one sequence in which each operation takes effect at a single instant.

It uses Wing and Gong's search with Lowe's cache of visited states ("Testing for linearizability",
2017), as in porcupine for Go; PyPI has no maintained package for it. Linearizability is a property
of each register alone (Herlihy and Wing 1990, theorem 1), so each key is checked separately.
"""

from dataclasses import dataclass, replace

ABSENT = "absent"
ANY = "any"
KEEP = "keep"
UNSEEN = "an unread value"
NEVER = float("inf")
TRIES_MAX = 3_000_000
"""The search gives up after this many states, which fails the test. Use shorter histories in that
case."""


@dataclass(frozen=True)
class Operation:
    """One call of one client, from `begin` to `end` (`NEVER` if there was no response: it may take
    effect at any later time, or not at all).

    It can take effect if the register meets `needs`, which is `("is", value)`, `("is not", value)`
    or ANY. The register then takes the value `becomes`, or is unchanged (KEEP).
    """

    what: str
    begin: float
    end: float
    needs: tuple | str
    becomes: str

    def apply(self, value):
        """Returns the register's next value, or None if the operation could not have had its result
        at this point."""
        if self.needs != ANY:
            relation, other = self.needs
            if (value == other) != (relation == "is"):
                return None
        return value if self.becomes == KEEP else self.becomes


class Undecided(Exception):
    """The search took too long."""


def explain(history, initial=ABSENT):
    """Returns None if the operations are linearizable, or else a description of where the longest
    valid order ends."""
    operations = sorted(merge_unread_values(history), key=lambda operation: operation.begin)
    count = len(operations)
    answered = sum(1 << number for number, operation in enumerate(operations) if operation.end != NEVER)
    visited, deepest = set(), (-1, 0, initial)
    tries = 0
    stack = [(0, 0, initial)]  # Bit set of applied operations, first unapplied one, register value.
    while stack:
        applied, first, value = stack.pop()
        if (applied, value) in visited:
            continue
        visited.add((applied, value))
        tries += 1
        if tries > TRIES_MAX:
            raise Undecided(f"{count} operations, {count - answered.bit_count()} without a response")
        if applied & answered == answered:
            return None
        deepest = max(deepest, ((applied & answered).bit_count(), applied, value))
        while applied >> first & 1:
            first += 1
        stack += [
            (applied | 1 << number, first, after)
            for number, after in reversed(candidates(operations, applied, first, value))
        ]
    return describe_failure(operations, deepest[1], deepest[2])


def merge_unread_values(history):
    """Merges all values that no operation refers to into one: this reduces the number of states."""
    referenced = {operation.needs[1] for operation in history if operation.needs != ANY} | {ABSENT, KEEP}
    return [
        operation if operation.becomes in referenced else replace(operation, becomes=UNSEEN) for operation in history
    ]


def candidates(operations, applied, first, value):
    """The operations that can be next, each with the register's value afterwards. An operation
    cannot be next if it began after the end of another one that has not happened yet. Those with a
    response come first, the earliest end first."""
    possible, until = [], NEVER
    for number in range(first, len(operations)):
        operation = operations[number]
        if operation.begin > until:
            break
        if not applied >> number & 1:
            possible.append(number)
            until = min(until, operation.end)
    possible.sort(key=lambda number: operations[number].end)
    after = ((number, operations[number].apply(value)) for number in possible if operations[number].begin <= until)
    chosen, unanswered = [], set()
    for number, next_value in after:
        operation = operations[number]
        if operation.end == NEVER:
            # An operation without a response can be left out if it changes nothing. Of two
            # equivalent ones, only the first has to be tried.
            same = (operation.needs, operation.becomes)
            if next_value in (None, value) or same in unanswered:
                continue
            unanswered.add(same)
        if next_value is not None:
            chosen.append((number, next_value))
    return chosen


def describe_failure(operations, applied, value):
    """Describes the point at which no remaining operation can come next."""
    remaining = [operation for number, operation in enumerate(operations) if not applied >> number & 1]
    until = min(operation.end for operation in remaining)
    before = [operation for number, operation in enumerate(operations) if applied >> number & 1]
    start = operations[0].begin

    def lines(selection):
        return [f"    {item.begin - start:9.4f} … {item.end - start:9.4f}  {item.what}" for item in selection]

    now = [operation for operation in remaining if operation.begin <= until]
    later = [operation for operation in remaining if operation.begin > until]
    return "\n".join(
        [
            "  last linearized operations:",
            *lines(before[-12:]),
            f"  the value is now {value}, and none of these can be next:",
            *lines(now),
            "  later:",
            *lines(later[:8]),
        ]
    )


class History:
    """The operations on several registers; threads can call `record` concurrently."""

    def __init__(self):
        self.by_key = {}

    def record(self, key, operation):
        self.by_key.setdefault(key, []).append(operation)

    def violations(self):
        """A description of each register whose history is not linearizable."""
        found = []
        for key, history in sorted(self.by_key.items()):
            try:
                explanation = explain(history)
            except Undecided as undecided:
                explanation = f"  not decided: {undecided}"
            if explanation:
                found.append(f"{key} is not linearizable:\n{explanation}")
        return found


# S3 operations on one key.

def wrote(value, begin, end):
    return Operation(f"put {value}", begin, end, ANY, value)


def deleted(begin, end):
    return Operation("delete", begin, end, ANY, ABSENT)


def created(value, begin, end):
    """A put with `If-None-Match: *` that got status 200 or no response."""
    return Operation(f"create {value}", begin, end, ("is", ABSENT), value)


def not_created(begin, end):
    """The same put with status 412."""
    return Operation("create: already exists", begin, end, ("is not", ABSENT), KEEP)


def replaced(old, value, begin, end):
    """A put with If-Match that got status 200 or no response."""
    return Operation(f"replace {old} by {value}", begin, end, ("is", old), value)


def not_replaced(old, begin, end):
    """The same put with status 412 or 404."""
    return Operation(f"replace {old}: the value differs", begin, end, ("is not", old), KEEP)


def read(value, begin, end, how="get"):
    return Operation(f"{how}: {value}", begin, end, ("is", value), KEEP)
