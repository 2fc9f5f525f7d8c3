"""redisvl on hashes and on JSON: filters, text, nearest neighbours and aggregations, each compared with a scan of the records."""

import sys
from collections import Counter

import numpy
from redis.commands.search import reducers
from redis.commands.search.aggregation import AggregateRequest
from redisvl.index import SearchIndex
from redisvl.query import CountQuery, FilterQuery, TextQuery, VectorQuery, VectorRangeQuery
from redisvl.query.filter import Num, Tag

URL = f"redis://127.0.0.1:{sys.argv[1]}"
VECTORS = numpy.random.default_rng(1).normal(size=(300, 8)).astype("float32")
COLORS = ["red", "dark-green", "sky blue"]
TITLES = ["running shoes", "a coat for long runs in cold rain", "woollen hat", "leather shoes"]


def create(storage: str, algorithm: str) -> SearchIndex:
    fields = [
        dict(name="color", type="tag"),
        dict(name="number", type="numeric"),
        dict(name="title", type="text"),
        dict(name="embedding", type="vector", attrs=dict(dims=8, algorithm=algorithm, distance_metric="l2", datatype="float32")),
    ]
    index = SearchIndex.from_dict(dict(index=dict(name=storage, prefix=storage, storage_type=storage), fields=fields), redis_url=URL)
    assert not index.exists()
    index.create()
    encode = numpy.ndarray.tobytes if storage == "hash" else numpy.ndarray.tolist
    records = [dict(number=n, color=COLORS[n % 3], title=TITLES[n % 4], embedding=encode(vector)) for n, vector in enumerate(VECTORS)]
    index.load(records, id_field="number")
    return SearchIndex.from_existing(storage, redis_url=URL)


def check(index: SearchIndex) -> None:
    def find(query: FilterQuery | TextQuery | VectorQuery | VectorRangeQuery) -> list[int]:
        return [int(row["id"].split(":")[1]) for row in index.query(query)]

    green = Tag("color") == "dark-green"
    assert find(FilterQuery(green & (Num("number") < 11), return_fields=["number"], sort_by="number")) == [1, 4, 7, 10]
    # Both titles have the stem, and the shorter one scores higher.
    assert [n % 4 for n in find(TextQuery("run", "title", return_fields=["number"], num_results=300, stopwords=None))] == [0] * 75 + [1] * 75

    target, distances = VECTORS[7].tolist(), ((VECTORS - VECTORS[7]) ** 2).sum(axis=1)
    nearest = distances.argsort().tolist()
    assert find(VectorQuery(target, "embedding", filter_expression=green, num_results=5)) == [n for n in nearest if n % 3 == 1][:5]
    assert find(VectorRangeQuery(target, "embedding", distance_threshold=float(distances[nearest[2:4]].mean()))) == nearest[:3]
    index.drop_keys(index.key("7"))
    assert find(VectorQuery(target, "embedding"))[0] == nearest[1]
    assert index.query(CountQuery(green)) == 99

    rows = index.aggregate(AggregateRequest("*").group_by("@color", reducers.count())).rows
    assert {row[1].decode(): int(row[3]) for row in rows} == Counter(COLORS[n % 3] for n in nearest[1:])
    index.delete(drop=True)
    assert not index.exists() and index.client.dbsize() == 0


check(create("hash", "hnsw"))
check(create("json", "flat"))
