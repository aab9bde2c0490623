"""Components of key groups, compared with a search from scratch."""

from __future__ import annotations

from random import Random

import pytest

from redraft.node.replica.locks.linked_keys import GROUPS_PER_REMOVAL, Group, LinkedKeys


def closure(groups, keys):
    while (wider := keys.union(*[each.keys for each in groups if each.keys & keys])) != keys:
        keys = wider
    return keys


@pytest.mark.parametrize("max_groups", [GROUPS_PER_REMOVAL, 60])
@pytest.mark.parametrize("seed", range(5))
def test_small_components_are_exact_and_large_ones_lack_no_key(seed, max_groups):
    random, links, groups = Random(seed), LinkedKeys(), []
    keys = [(0, b"%d" % number) for number in range(2 * max_groups)]
    for _ in range(400):
        if len(groups) < random.randint(1, max_groups):
            groups.append(Group(frozenset(random.sample(keys, random.randint(1, 3))), random.random() < 0.2))
            links.add(groups[-1])
        else:
            links.remove(groups.pop(random.randrange(len(groups))))
        start, marked = {random.choice(keys)}, set().union(*[each.keys for each in groups if each.is_marked])
        for found, expected in (links.reach(start), closure(groups, start)), (links.marked, closure(groups, marked)):
            assert found == expected if max_groups == GROUPS_PER_REMOVAL else found >= expected
    for group in groups:
        links.remove(group)
    assert (links.marked, links.components(keys)) == (set(), [])
