"""redis-py over TLS: long values, long pipelines, a subscriber, and connections that move to other cores."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import redis

port, folder = int(sys.argv[1]), sys.argv[2]


def connect(**options):
    files = {"ssl_ca_certs": folder + "ca.crt", "ssl_certfile": folder + "node.crt", "ssl_keyfile": folder + "node.key"}
    return redis.Redis("127.0.0.1", port, ssl=True, ssl_check_hostname=False, socket_timeout=60, **files, **options)


def exchange(number):
    client = connect()
    values = {f"{number}:{size}": os.urandom(size) for size in [0, 1, 16384, 16385, 70_000, 300_000, 9_000_000]}
    values.update({f"{number}:small:{at}": os.urandom(at % 200) for at in range(3000)})
    pipeline = client.pipeline(transaction=False)
    for key, value in values.items():
        pipeline.set(key, value).get(key)
    assert pipeline.execute()[1::2] == list(values.values())
    assert client.mget(list(values)) == list(values.values())


with ThreadPoolExecutor(4) as pool:
    list(pool.map(exchange, range(4)))

# Tracking clients are spread over the cores.
clients = [connect(protocol=3, single_connection_client=True) for _ in range(12)]
for client in clients:
    assert client.execute_command("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "none")
    assert client.get("0:0") == b""
assert sum(core["connections"] > 0 for core in clients[0].info("cores").values()) > 1

subscriber = connect().pubsub()
subscriber.subscribe("news")
assert subscriber.get_message(timeout=20)["type"] == "subscribe"
message = os.urandom(200_000)
assert clients[0].publish("news", message) == 1
assert subscriber.get_message(timeout=20)["data"] == message
