"""The harness's faults take effect. If they did not, recovery tests would pass without testing anything."""

import pytest

from documents import CUSTOMER, ago, project, table
from waiting import until


@pytest.mark.full
def test_volumes_revert_and_clocks_shift(testbed):
    home, member = testbed.federation(clocks=True)
    home.apply(project("shop", cluster="ranking"), CUSTOMER, *table("shop/scores", history=True))
    member.write("shop/scores", {1: 10})
    assert member.archive().code == 0
    assert member.train("shop/scores", [(1, ago())]) == [10]
    member.save_volumes()
    member.write("shop/scores", {2: 20})
    member.revert_volumes()
    home.reads("shop/scores", {1: 10, 2: "not_found"})
    member.kill()
    member.shift(-20 * 365 * 86400)
    member.launch()
    until(lambda: "check the system clock" in member.log("node-1"))
