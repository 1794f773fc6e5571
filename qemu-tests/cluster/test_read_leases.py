"""Nodes answer reads of a mostly read bucket without the leader, and never with outdated data."""

from home import wait_until


def leased_reads(home):
    def samples():
        lines = home.run_json("metrics", "--prometheus")
        return [line for line in lines if line.startswith("trousseau_leased_reads_total")]

    [sample] = wait_until(samples, 60, "metadata reports its metrics in time")
    return int(sample.split()[1])


def test_followers_read_under_a_lease_and_see_every_write(cluster):
    for body in (b"first", b"second" * 10_000):
        cluster[0].put("page", body)
        before = [leased_reads(home) for home in cluster]

        def both_followers_use_leases():
            for home in cluster:
                assert [home.get("page") for _ in range(4)] == [body] * 4, home.name
            return sum(leased_reads(home) > count for home, count in zip(cluster, before, strict=True)) >= 2

        wait_until(both_followers_use_leases, 60, "both followers read under a lease")
    cluster[1].put("page", b"third")
    assert [home.get("page") for home in cluster] == [b"third"] * 3
