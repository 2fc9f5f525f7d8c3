"""Two releases with one password, whose pods swap addresses while the name server still has the old ones."""

import shutil
import time

from chart import CHART, step, until
from clients import Clients
from release import Release, each
from writer import ERRORS

from node import Node

VALUES = {"architecture": "replication", "auth": {"password": "shared"}, "minReadySeconds": 0}
DNS_SECONDS = 20


def chart_without_names(directory):
    """As the first release was: its pods have no replication-group."""
    templates = shutil.copytree(CHART, directory / "chart") / "templates"
    text = (templates / "_environment.tpl").read_text()
    (templates / "_environment.tpl").write_text(text.replace("name: GROUP", "name: UNUSED"))
    return templates.parent


def ask(pod):
    return Clients(pod.release).node(pod)


def primary_of(release):
    def look():
        infos = {pod: ask(pod).info("replication") for pod in release.pods}
        others = [pod for pod in release.pods if infos[pod].get("master_link_status") != "up" or not infos[pod]["slave_priority"]]
        return len(others) == 1 and infos[others[0]]["role"] == "master" and others[0]

    release.await_ready()
    return until(f"{release.name} has settled", look, ERRORS)


def cached_address(asker, pod):
    return asker.execute("getent", "ahostsv4", pod.host).stdout.partition(" ")[0]


with Node() as node:
    node.start_kubelet(DNS_SECONDS)
    with Release(node, VALUES, "shop", chart_without_names(node.home)) as shop, Release(node, VALUES, "blog") as blog:
        pods = shop.pods + blog.pods
        each(lambda pod: pod.create(), pods)
        for release in (shop, blog):
            assert ask(primary_of(release)).set("owner", release.name)

        step("a release gains its name at an upgrade")
        assert "kvcore_replication_group" not in ask(shop.pods[0]).info("replication")
        shop.upgrade(VALUES)
        shop.await_rollout()
        primaries = [primary_of(shop), primary_of(blog)]
        assert {ask(pod).info("replication")["kvcore_replication_group"] for pod in shop.pods} == {"shop-headless.default.svc.cluster.local"}

        step("a pod of each gets the other's address")
        one, other = primaries[0], blog.pods[2]
        witness = next(pod for pod in shop.pods if pod is not one)
        addresses = {one: other.ip, other: one.ip}
        until("the name is cached", lambda: cached_address(witness, one) == one.ip)
        each(lambda pod: pod.delete(), [one, other])
        for pod, ip in addresses.items():
            pod.create(ip)
        until("a Sentinel has met the other release", lambda: any("is left alone" in pod.log() for pod in pods), seconds=DNS_SECONDS)
        until("the name has its new address", lambda: cached_address(witness, one) == one.ip)
        # A Sentinel converts a stray primary after four of its hello periods.
        time.sleep(10)
        for release in (shop, blog):
            primary_of(release)
            assert {ask(pod).get("owner").decode() for pod in release.pods} == {release.name}
            for pod in release.pods:
                view = Clients(release).node(pod, port=26379).sentinel_master("mymaster")
                assert (view["ip"].split("-")[0], view["num-slaves"], view["num-other-sentinels"]) == (release.name, 2, 2), view
        step("done")
