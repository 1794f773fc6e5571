"""Commands succeed at the first attempt while nodes join and leaders change."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from cluster import Cluster, Writers


def test_nodes_accept_calls_of_this_release_just_after_a_join():
    with Cluster.of(1) as cluster:
        for zone in ("z1", "z2", "z3"):
            cluster.add(zone)
            with ThreadPoolExecutor() as pool:
                for placement in pool.map(lambda home: home.run_json("placement"), cluster):
                    assert placement["applications"] == []


@pytest.mark.long
def test_registry_changes_succeed_while_leaders_are_transferred():
    with Cluster.of(3) as cluster:
        clients = [home.client(cluster[0].ready, retries={"total_max_attempts": 1}) for home in cluster]
        cluster[0].run_json("bucket", "create", "site")

        def change(number, iteration):
            website = {"IndexDocument": {"Suffix": f"{iteration}.html"}}
            clients[number % 3].put_bucket_website(Bucket="site", WebsiteConfiguration=website)

        with Writers(9, change) as writers:
            for home in [*cluster] * 2:
                home.run_json("node", "drain", home.name)
                time.sleep(6)
                home.run_json("node", "undrain", home.name)
        assert all(writers.done)
