"""RedisVL finds each record by its vector, its tag and its text as soon as it is loaded."""

import sys

from redisvl.index import SearchIndex
from redisvl.query import CountQuery, TextQuery, VectorQuery
from redisvl.query.filter import Tag

from applications import work
from applications.search import DIMENSIONS, embed

RECORDS, TEAMS = 300 * work.SCALE, 3
VECTOR = {"dims": DIMENSIONS, "algorithm": "hnsw", "distance_metric": "cosine", "datatype": "float32"}
SCHEMA = {
    "index": {"name": "notes", "prefix": "note", "storage_type": "json"},
    "fields": [
        {"name": "team", "type": "tag"},
        {"name": "body", "type": "text"},
        {"name": "embedding", "type": "vector", "attrs": VECTOR},
    ],
}


def main() -> None:
    SearchIndex.from_dict(SCHEMA, redis_url=work.URL).create()
    index = SearchIndex.from_existing("notes", redis_url=work.URL)
    for number in range(RECORDS):
        body, team = f"report n{number}", f"team-{number % TEAMS}"
        (key,) = index.load([{"team": team, "body": body, "embedding": embed(body)}])
        nearest = index.query(VectorQuery(embed(body), "embedding", filter_expression=Tag("team") == team))
        best = index.query(TextQuery(body, "body", stopwords=None))
        found = nearest[0]["id"], best[0]["id"], index.query(CountQuery(Tag("team") == team))
        if found != (key, key, number // TEAMS + 1):
            sys.exit(f"after loading {key} as record {number}, the searches found {found}")
        if number == 30:
            work.announce()
    print(f"{RECORDS} records were found at once")
