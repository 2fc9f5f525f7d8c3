"""A client that writes new keys all the time, and remembers which writes were acknowledged."""

import itertools
import threading
import time

import redis
from chart import until

ERRORS = (redis.RedisError, redis.exceptions.RedisClusterException, OSError)


class Writer:
    """`connect` makes a client; it is called again after each error."""

    def __init__(self, connect):
        self.connect, self.acknowledged, self.errors, self.longest_pause = connect, [], 0, 0
        self.numbers = itertools.count()
        self.start()

    def start(self):
        self.runs = True
        self.thread = threading.Thread(target=self.write, daemon=True)
        self.thread.start()
        self.await_writes()

    def stop(self):
        self.runs = False
        self.thread.join()

    def write(self):
        client, last = None, None
        for number in itertools.takewhile(lambda _: self.runs, self.numbers):
            try:
                client = client or self.connect()
                assert client.set(f"key:{number}", number)
                self.acknowledged.append(number)
                now = time.monotonic()
                self.longest_pause, last = max(self.longest_pause, now - (last or now)), now
                time.sleep(0.003)
            except ERRORS:
                client, self.errors = None, self.errors + 1
                time.sleep(0.1)

    def await_writes(self):
        wanted = len(self.acknowledged) + 100
        until("writes are acknowledged", lambda: len(self.acknowledged) >= wanted)

    def lost(self):
        numbers = list(self.acknowledged)

        def read():
            pipeline = self.connect().pipeline(transaction=False)
            for number in numbers:
                pipeline.get(f"key:{number}")
            return [pipeline.execute()]

        (values,) = until("all keys can be read", read, ERRORS)
        return [number for number, value in zip(numbers, values, strict=True) if value != str(number).encode()]

    def check(self, may_lose=()):
        """Writes go on, and none is lost but those at the positions `may_lose` of `acknowledged`."""
        self.await_writes()
        lost = set(self.lost())
        unexpected = sorted(lost - {self.acknowledged[at] for at in may_lose})
        assert not unexpected, f"{len(unexpected)} acknowledged writes are lost: {unexpected[:20]}"
        print(f"         {len(self.acknowledged)} acknowledged, {len(lost)} lost, {self.errors} errors, longest pause {self.longest_pause:.1f} s")
        self.errors, self.longest_pause = 0, 0
        for number in lost:
            self.acknowledged.remove(number)

    def since(self, position):
        """The positions from there on, with that of a write whose reply is on its way."""
        return range(position, len(self.acknowledged) + 1)

    def await_replicas(self, primary, replicas):
        """Returns how many writes had been acknowledged when it was called. The replicas have these."""
        count = len(self.acknowledged)
        offset = primary.info("replication")["master_repl_offset"]
        until("the replicas catch up", lambda: all(each.info("replication")["slave_repl_offset"] >= offset for each in replicas))
        return count
